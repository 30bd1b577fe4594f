"""The public names: what Tab offers, the reference shows, and the snapshot of a release freezes.

A name is public only if it is listed here, or in `__all__` of `mpreg_lab` or `mpreg_lab.testing`. Other names without
an underscore are plumbing between modules of this package. RELEASING.md says how to add either kind.
"""

from __future__ import annotations

from collections.abc import Iterable

MODULES = {
    "errors": """
        ArgumentsError ClockError ClusterError ClusterSpecError ClusterStoppedError ConnectError ConnectionLostError
        CycleError DebugError DuplicateStepError EmptyWorkflowError FunctionError InvalidLoadError
        InvalidStepError LoadTestError MagicError
        MissingLibraryError MpregError NoClusterError NoStepError NodeLostError NotCachedError NotEnoughMemoryError
        NotationError OverloadedError ProtocolError ReferenceValueError RemoteError RoutingError RunCancelledError
        RunError RunFailedError RunNotFinishedError RunTimeoutError SavedRunError StepNotFinishedError
        StepSkippedError StepTimeoutError StoreError UnknownFunctionError UnknownNodeError UnknownStepError
        UnserialisableArgumentError UnserialisableResultError UnserialisableRunError WorkflowError WrongThreadError
    """,
    "testing.faults": """
        Action CLIENT Cut Delay Drop Duplicate Faults Heal Kill Pause Reorder Restart Resume random_script
    """,
    "workflow.notation": "parse parse_workflow to_notation",
    # Programs receive instances of these.
    "client.history": "Runs",
    "load.result": "LoadComparison",
    "load.verdict": "Bottleneck",
    "protocol.messages": "Member",
    "view.cluster_status": "Belief ClusterStatus NodeStatus",
    "workflow.plan": "Plan",
    "workflow.record": "Attempt Failure FaultNote StepRecord Usage",
    # The tutorials use these.
    "examples": "data_pipeline load ml_inference monitoring offer order_processing",
    "examples.data_pipeline": "FUNCTIONS SPECIES clean_rows nodes parse_csv penguins_text",
    "examples.ml_inference": "FUNCTIONS extract_features nodes",
    "examples.monitoring": "FUNCTIONS Limits nodes survey table",
    "examples.order_processing": "FUNCTIONS Payment PowerCut day_of_sales nodes open_shop report",
    "examples.performance": "measure table",
}
"""The public names of further modules of the package."""

_NODE_ACTIONS = """
    add add_async faults kill kill_async log pause pause_async restart restart_async resume resume_async stop_node
    stop_node_async
"""

MEMBERS = {
    # Clusters and clients
    "client.verbs.Verbs": """
        call call_async check_cache check_cache_async clear_cache clear_cache_async map open_run options outdated
        outdated_async run run_async runs shutdown submit submit_async
    """,
    "client.sync.Client": """
        caches close close_async connect_async members members_async request request_async status status_async view
        watch watch_async
    """,
    "client.aio.AsyncClient": "call clear_cache close connect members options request run runs submit url",
    "cluster.base_cluster.BaseCluster": """
        apply apply_async clear_per_node clear_per_node_async cluster_id function launch_async name nodes nodes_async
        other_runs per_node register register_async running scale scale_async status status_async stop stop_async
        store token unregister unregister_async url view watch watch_async
    """,
    "cluster.local.LocalCluster": f"{_NODE_ACTIONS} join join_async",
    "cluster.dask.DaskCluster": f"{_NODE_ACTIONS} log_async release_results release_results_async",
    "engine.inline.InlineEngine": "run",
    "protocol.messages.Member": "functions generation is_standalone name process python resources slots url version",
    "transport.tls.Tls": "ca cert key",
    "view.cluster_status.Belief": "ALIVE LEFT LOST SUSPECTED",
    "view.cluster_status.ClusterStatus": "faults kind name nodes notice queued running state states",
    "view.cluster_status.NodeStatus": """
        beliefs connected cpu_share ended functions heard in_use late life memory_bytes memory_limit_bytes name queued
        resources results_bytes running shares_process slots speaks spilled_bytes steps steps_per_s waiting
    """,
    # Calls and loops
    "client.calls.futures.CallFuture": """
        add_done_callback cancel cancelled done exception ref result run running set_exception set_result
        set_running_or_notify_cancel
    """,
    "client.loop.mapping.MapResults": "close",
    "client.options.CallOptions": "apply call call_async map options shutdown submit",
    "client.aio.AsyncCallOptions": "call",
    "step_context.CurrentStep": "attempt key node progress run seed step",
    # Workflows
    "protocol.mpreg.RPCCommand": "args fun kwargs locs name",
    "workflow.model.Group": "name parameters steps",
    "workflow.model.Ref": "attr otherwise path run step",
    "workflow.model.Step": """
        after outdated_by_after
        always_run args backoff backoff_s cache cache_files cache_only cache_ttl_s files function jitter kwargs limit
        limit_key limit_per_node max_failures name node on_error rate rate_key rate_per rate_per_s resources retries
        retry_on seed seed_position timeout timeout_s ttl wait_for wait_for_s
    """,
    "workflow.model.Workflow": "groups keep name returns step steps",
    "workflow.plan.Plan": "dependents keys needs order returns workflow",
    # Runs
    "client.runs.saved_run.SavedRun": """
        compare debug events faults frame from_json graph latency load_failure notices partial plain profile record
        results save_failure status time_left timeline to_dot to_html to_json to_mermaid to_svg to_trace
    """,
    "client.runs.saved_run.OtherRun": "done id on_change",
    "client.runs.run.Run": """
        as_completed cancel done errors exception id join join_async on_change on_end print_output ref rerun
        rerun_async result_async timeout to_python wait wait_async workflow
    """,
    "client.calls.open_run.OpenRun": "close collecting",
    "client.history.Runs": "clear count frame index records",
    "client.cache.cache_check.CacheCheck": "different headline same unchecked",
    "client.cache.prediction.Prediction": "expected_s frame headline reasons record states will_run workflow",
    "store.runs.Store": "clear folder frame max_bytes remove runs size_bytes",
    "workflow.record.RunRecord": """
        began_at copy count duration_s earlier_s failed failed_calls faults group groups label members name nodes now_s
        partial skipped status steps summary title
    """,
    "workflow.record.StepRecord": """
        attempts because cache earlier ended_s failure fallback gone known_s latency_s name node notices plan printed
        progress queued_s ran_s ready_s sent_s started_s status travel_s usage waits_for
    """,
    "workflow.record.Attempt": "ended_s failure node sent_s started_s",
    "workflow.record.Failure": "message traceback type_name",
    "workflow.record.FaultNote": "kind nodes now_s over text",
    "workflow.record.RunStatus": "CANCELLED DONE FAILED RUNNING",
    "workflow.record.StepStatus": """
        CACHED CANCELLED DONE FAILED QUEUED RETRYING REUSED RUNNING SKIPPED WAITING ended succeeded
    """,
    "workflow.record.Usage": """
        cpu_s failed_calls fetching_s in_bytes kept_s memory_bytes out_bytes overhead processors receiving_s set_ups
    """,
    "workflow.record.Overhead": "after_s before_s packing_s total_s",
    # Load tests
    "load.result.LoadResult": """
        bottleneck capacity compare errors faults figure finding first_errors frame from_json requests slowest status
        to_html to_json
    """,
    "load.verdict.Bottleneck": "callers cause function nodes others rate share step text",
    "load.result.LoadComparison": "figure frame to_html",
    # Errors
    "errors.LoadTestError": "load",
    "errors.MpregError": "step",
    "errors.CycleError": "steps",
    "errors.RoutingError": "gone_nodes",
    "errors.UnknownFunctionError": "gone_nodes",
    "errors.NotationError": "column end_column line text",
    "errors.RemoteError": "type_name",
    "errors.RunError": "run",
    # Faults
    "cluster.faults.Faults": """
        cut cut_async delay delay_async do do_async drop drop_async duplicate duplicate_async heal heal_async kill
        kill_async log partition partition_async pause pause_async play recorded reorder reorder_async restart
        restart_async resume resume_async seed seed_async slow slow_async
    """,
    "cluster.faults._Action": "kind",
    "cluster.faults._OnLink": "a b",
    "cluster.faults._OnNode": "node",
    "cluster.faults.Cut": "silent",
    "cluster.faults.Delay": "delay_s jitter_s",
    "cluster.faults.Drop": "share",
    "cluster.faults.Duplicate": "share",
    "cluster.faults.Heal": "a b",
    "cluster.faults.Reorder": "by_s share",
    # Tests
    "testing.clients.ServerClient": "call close connect connected disconnect functions request run url",
    "testing.clock.Ran": "errors record results",
    "testing.clock.VirtualClock": "advance now_s run run_coroutine",
    "testing.context.AsyncTestContext": "clients close connect empty serve servers spawn tasks",
    "testing.recorder.Recorded": "args function kwargs node step",
    "testing.recorder.Recorder": "calls clear count nodes of started wait wrap",
    "testing.servers.Server": """
        close faults kill members name nodes ready register_command restart running server settings shutdown start
        stop url
    """,
    "testing.servers.ServerSettings": """
        advertised_urls cluster_id connect gossip_interval guests host log_level name peers port resources slots url
    """,
    # Examples
    "examples.monitoring.Limits": "answer_s files growth_mb late_s",
    "examples.order_processing.Payment": "paid reason",
    "examples.order_processing.PowerCut": "number spared strike",
}
"""The public members of classes, by the place of their definition. Subclasses inherit them."""


def public_members(kind: type) -> set[str]:
    """Return the public members of a class of this package, with the inherited ones."""
    found: set[str] = set()
    for base in kind.__mro__:
        package, _, module = base.__module__.partition(".")
        if package == "mpreg_lab":
            found.update(MEMBERS.get(f"{module}.{base.__qualname__}", "").split())
    return found


def public_dir(self: object) -> Iterable[str]:
    """The `__dir__` of a class with plumbing. What it leaves out keeps working."""
    kind = type(self)
    shown = public_members(kind)
    for base in kind.__mro__:
        if base.__module__.partition(".")[0] == "mpreg_lab":
            break
        shown.update(vars(base))  # All that a user's subclass defines.
    return [name for name in object.__dir__(self) if name in shown or name.startswith("__")]
