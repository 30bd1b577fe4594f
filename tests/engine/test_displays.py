"""What `display` shows on a node if a value has no rich form."""

from mpreg_lab.engine.displays import display


class Report:
    def __repr__(self):
        return "Report()"

    def _repr_html_(self):
        raise KeyError("title")

    def _repr_latex_(self):
        raise NotImplementedError


def test_a_broken_form_is_named_and_the_text_is_still_shown(capsys):
    display(Report(), 3)

    shown = capsys.readouterr()
    assert shown.out == "Report()\n3\n"
    (message,) = shown.err.splitlines()
    assert "Report._repr_html_" in message
    assert "KeyError: 'title'" in message


def test_a_widget_gets_a_message(capsys):
    display({"text/plain": "Slider()", "application/vnd.jupyter.widget-view+json": {}}, raw=True)

    shown = capsys.readouterr()
    assert shown.out == "Slider()\n"
    assert "widget" in shown.err
