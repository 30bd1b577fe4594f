"""The magic `%%mpreg_workflow`. The package `cells` translates its text."""
