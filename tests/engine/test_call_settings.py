"""Only a call that has changed a setting pays for the comparison of all settings."""

import decimal
from contextvars import Context, copy_context

from mpreg_lab.engine.settings.call_settings import CallSettings


def test_using_decimal_is_no_change_but_setting_it_is():
    def noticed(has_context):
        if has_context:
            decimal.getcontext()
        CallSettings()  # It can import adapters.
        settings = CallSettings()
        before = copy_context()
        for context in [decimal.Context(traps=[]) for _ in range(100)]:
            context.plus(decimal.Decimal(1) / 3)
        after_use = settings.may_have_changed(before)
        decimal.getcontext().prec = 3
        return after_use, settings.may_have_changed(before)

    assert [Context().run(noticed, has_context) for has_context in (False, True)] == [(False, True)] * 2
