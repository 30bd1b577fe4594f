"""The cells in which a promise does not hold. A cell that is listed and holds fails its test.

An entry names entrances, forms and clusters, and stands for all their combinations. If it names no form, it stands
for all forms, and so on: "rows groups dask" means rows and groups, with any form, on Dask.
"""

EVERYWHERE = ""
APPLY = "values rows groups"

FAILING = {
    "a_slow_item_does_not_hold_up_the_next_while_a_node_is_idle": ["joblib"],
    "an_item_changes_a_copy_of_its_argument": ["joblib"],
    "a_change_of_a_global_variable_arrives_or_is_named": [
        "method processes dask",
        "lambda partial method websockets",
        "groups websockets",
    ],
    "repeated_draws_from_a_global_generator_are_named": [
        "joblib processes dask websockets",
        "fan_out dask",
        "submit websockets",
    ],
    "repeated_draws_from_a_generator_inside_an_object_are_named": [
        "submit joblib processes dask websockets",
    ],
    "a_notice_appears_once_in_each_loop_and_not_at_a_line_of_the_package": [EVERYWHERE],
    "the_context_that_an_item_changes_reaches_neither_others_nor_the_caller": ["joblib"],
    "an_option_of_pandas_that_an_item_sets_reaches_no_other": ["joblib"],
    "the_environment_that_an_item_changes_reaches_no_other": ["joblib"],
    "figures_arrive_or_a_message_says_where_they_went": ["joblib processes threads dask"],
    "a_wrong_option_is_named_without_frames_of_the_package": [EVERYWHERE],
}
