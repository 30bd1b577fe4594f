# The quick part of `make check`, with the tools and versions of .venv: `.venv/bin/pre-commit install`.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, markdown]
        require_serial: true
      - id: notebooks
        name: format of the notebooks
        entry: .venv/bin/python scripts/notebooks.py --check
        language: system
        files: ^notebooks/.*\.ipynb$
        pass_filenames: false
      - id: javascript
        name: make javascript
        entry: make javascript
        language: system
        files: \.(js|css)$
        pass_filenames: false
