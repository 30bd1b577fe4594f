"""The cells in which a promise does not hold. A cell that is listed and holds fails its test.

An entry names entrances, forms and clusters, and stands for all their combinations. If it names no form, it stands
for all forms, and so on: "rows groups dask" means rows and groups, with any form, on Dask.
"""

EVERYWHERE = ""
APPLY = "values rows groups"

FAILING = {
    "repeated_draws_from_a_global_generator_are_named": [
        "fan_out dask",
        "submit websockets",
    ],
    "repeated_draws_from_a_generator_inside_an_object_are_named": [
        "submit processes dask websockets",
    ],
    "a_notice_appears_once_in_each_loop_and_not_at_a_line_of_the_package": ["submit"],
}
