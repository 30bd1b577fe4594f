"""Cache keys, cached results, and the reasons why steps ran."""
