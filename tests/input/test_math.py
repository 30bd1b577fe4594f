"""JupyterLab runs MathJax on HTML outputs, except in elements with certain classes."""

from html.parser import HTMLParser

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.display.run_display import WorkflowPreview
from mpreg_lab.notebook.magics.commands import COMMANDS
from tests.support.each import each


class Texts(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.open, self.typeset, self.ignored = [], "", ""
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        if tag == "div":
            self.open.append({"mathjax_ignore", "tex2jax_ignore"} <= set(dict(attrs).get("class", "").split()))

    def handle_endtag(self, tag):
        if tag == "div":
            self.open.pop()

    def handle_data(self, data):
        if any(self.open):
            self.ignored += data
        else:
            self.typeset += data


def fail(text):
    raise ValueError(text)


@each("text", ["$5 and $10", r"C:\(a\)", r"\[x\]", r"\begin{a}x\end{a}"])
def test_text_that_looks_like_a_formula_stays_text_in_all_outputs(text):
    with LocalCluster({"a": [text]}, name=text) as cluster:
        cluster.register(fail)
        other = cluster.run(Workflow([Step("a", "echo", (1,))]))
        run = cluster.run(Workflow([Step(text, "fail", (text,))]), check=False)
        shown = (cluster, cluster.view(), cluster.runs, run.compare(other), WorkflowPreview(run.workflow))
        table = COMMANDS["nodes"].call(Notebook({}), [])
        outputs = [run._repr_mimebundle_()[0]["text/html"], *(value._repr_html_() for value in (*shown, table))]

    for html in map(Texts, outputs):
        assert text in html.ignored
        assert text not in html.typeset
