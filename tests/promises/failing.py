"""The cells in which a promise does not hold. A cell that is listed and holds fails its test.

An entry names entrances, forms and clusters, and stands for all their combinations. If it names no form, it stands
for all forms, and so on: "rows groups dask" means rows and groups, with any form, on Dask.
"""

FAILING = {
    "repeated_draws_from_a_global_generator_are_named": ["submit websockets"],
    "repeated_draws_from_a_generator_inside_an_object_are_named": ["submit websockets"],
}
