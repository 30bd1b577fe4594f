"""Measures how busy Chromium is while it displays a run of 1,000 steps that is updated ten times a second.

    python -m benchmarks.live_view    folded, which is the default, and unfolded; takes about 20 s

Needs Debian's chromium. The page contains only the widget, without JupyterLab and a kernel. `busy` is the share of time
in which the main thread of the page was working, `frame` the time between two frames (17 ms at 60 frames per second),
`long` the number of tasks over 50 ms, which users notice, and `changes` the number of changes to elements of the graph.
A step causes about 14 changes from queued to done.
"""

from __future__ import annotations

import shutil
import time
from typing import Any

from playwright.sync_api import Browser, Page, sync_playwright

from mpreg_lab import RunRecord
from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import StepPlan
from tests.support.events import Event, Finished, Opened, Queued, Started, happen, record_of

STEPS = 998
AT_ONCE = 16
EVERY_S = 0.1
MODEL = """
  class Model {
    constructor() { this.values = {}; this.heard = {}; }
    get(name) { return this.values[name]; }
    on(names, f) { for (const name of names.split(' ')) (this.heard[name] ??= []).push(f); }
    off() {}
    send() {}
    set(values) {
      Object.assign(this.values, values);
      for (const name of Object.keys(values)) for (const f of this.heard[`change:${name}`] ?? []) f();
    }
  }
  window.model = new Model();
"""
WATCH = """() => {
  window.seen = { frames: [], long: 0, changes: 0 };
  new PerformanceObserver((list) => (seen.long += list.getEntries().length)).observe({ entryTypes: ['longtask'] });
  let last = performance.now();
  const frame = (now) => { seen.frames.push(now - last); last = now; requestAnimationFrame(frame); };
  requestAnimationFrame(frame);
  const all = { subtree: true, attributes: true, childList: true, characterData: true };
  const count = new MutationObserver((changes) => (seen.changes += changes.length));
  count.observe(document.querySelector('.mpreg-graph'), all);
}"""
TRAITS = ("scene", "base", "state", "detail", "actions", "reruns")


def plans() -> Opened:
    """Return a fan-out with one step before it and one after it."""
    scores = tuple(StepName(f"scores[{i}]") for i in range(STEPS))
    fan = [StepPlan(name, FunctionName("score"), (StepName("chunks"),)) for name in scores]
    first = StepPlan(StepName("chunks"), FunctionName("split"))
    last = StepPlan(StepName("best"), FunctionName("best_of"), scores)
    return Opened(0.0, (first, *fan, last), (Group("scores", scores),))


def turns() -> list[list[Event]]:
    """Return the events between two updates: some steps end, and others start."""
    node, names = NodeName("a"), [StepName(f"scores[{i}]") for i in range(STEPS)]
    found: list[list[Event]] = [[Queued(0.0, name) for name in names]]
    for at in range(0, STEPS, AT_ONCE):
        now_s, part = EVERY_S * len(found), names[at : at + AT_ONCE]
        found[-1] += [Started(now_s, name, node) for name in part]
        found.append([Finished(now_s + EVERY_S, name, node, 1, 0.0, now_s, now_s, now_s + EVERY_S) for name in part])
    return found


def page_of(browser: Browser, view: RunView) -> Page:
    page = browser.new_page(viewport={"width": 1280, "height": 800})
    script = str(view._esm).replace("export default { initialize, render };", "window.widget = { initialize, render };")
    page.set_content(f"<!doctype html><style>{view._css}</style><div id='here'></div>")
    page.add_script_tag(content=MODEL + script, type="module")
    page.wait_for_function("window.widget !== undefined")
    page.evaluate("(values) => model.set(values)", view.get_state(TRAITS))
    page.evaluate("widget.initialize({ model }); void widget.render({ model, el: document.getElementById('here') })")
    page.wait_for_selector(".mpreg-node")
    return page


def feed(page: Page, view: RunView, record: RunRecord) -> None:
    sent = {name: getattr(view, name) for name in TRAITS}
    start_s = time.monotonic()
    for number, events in enumerate(turns(), 1):
        for event in events:
            happen(record, event)
        view.update(record.copy())
        new = {name: getattr(view, name) for name in TRAITS}
        page.evaluate("(values) => model.set(values)", view.get_state([k for k, v in new.items() if v is not sent[k]]))
        sent = new
        time.sleep(max(0.0, start_s + number * EVERY_S - time.monotonic()))


def busy_s(metrics: dict[str, Any]) -> float:
    return next(float(m["value"]) for m in metrics["metrics"] if m["name"] == "TaskDuration")


def measure(browser: Browser, *, folded: bool) -> None:
    record = record_of([plans()])
    view = RunView(record)
    view.fold({"scores"}, closed=folded)
    page = page_of(browser, view)
    tools = page.context.new_cdp_session(page)
    tools.send("Performance.enable")
    page.evaluate(WATCH)
    before_s, start_s = busy_s(tools.send("Performance.getMetrics")), time.monotonic()
    feed(page, view, record)
    took_s = time.monotonic() - start_s
    busy = (busy_s(tools.send("Performance.getMetrics")) - before_s) / took_s
    seen = page.evaluate("seen")
    frames = sorted(seen["frames"])
    median, late = (frames[int(len(frames) * part)] for part in (0.5, 0.99))
    boxes = page.locator(".mpreg-node").count()
    pace = f"{busy:4.0%} busy, frame p50 {median:.0f} ms, p99 {late:.0f} ms"
    print(f"{boxes:5,} boxes: {pace}, {seen['long']} long, {seen['changes']:,} changes, {took_s:.1f} s", flush=True)
    page.close()


if __name__ == "__main__":
    with sync_playwright() as playwright:
        options = {"executable_path": shutil.which("chromium"), "args": ["--no-sandbox", "--disable-gpu"]}
        launched = playwright.chromium.launch(**options)
        for closed in (True, False):
            measure(launched, folded=closed)
        launched.close()
