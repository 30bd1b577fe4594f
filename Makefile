# CONTRIBUTING.md has the common commands. The first target that needs the virtual environment creates it:
# PYTHON is the interpreter for that, and VENV is its folder.

PYTHON ?= python3
VENV ?= .venv
RUN := $(VENV)/bin/python -m
READY := $(VENV)/installed
NODE_READY := node_modules/installed
MODEL_LIBRARIES := $(CURDIR)/build/bench-models
BIOME := node node_modules/@biomejs/biome/bin/biome

# The tests start hundreds of Python processes: each starts faster with compiled modules.
unexport PYTHONDONTWRITEBYTECODE

.DELETE_ON_ERROR:
.PHONY: check install test types lint javascript fmt lock docs lite images bench demo lab clean

check: install
	$(MAKE) --jobs=2 test types lint javascript

install: $(READY) $(NODE_READY)

test: $(READY)
	$(RUN) pytest

types: $(READY)
	$(RUN) mypy

lint: $(READY)
	$(RUN) ruff format --check .
	$(RUN) ruff check .
	$(VENV)/bin/python scripts/notebooks.py --check

# Format, lint, types and unit tests of the widgets' JavaScript.
javascript: install
	$(VENV)/bin/python scripts/message_types.py
	$(BIOME) check --error-on-warnings
	node node_modules/typescript/bin/tsc
	node --test --test-reporter=dot "tests/**/*.test.js"

fmt: install
	$(RUN) ruff format .
	$(RUN) ruff check --fix .
	$(VENV)/bin/python scripts/notebooks.py --write
	$(BIOME) check --write

LOCKED ?= constraints.txt
lock: $(READY)
	$(RUN) uv pip compile --quiet --universal --python-version 3.14 --all-extras --upgrade --no-annotate \
		--no-emit-package mpreg-lab --custom-compile-command "make lock" pyproject.toml --output-file $(LOCKED)

# Records the animation of the README, and takes the screenshots of the README and the manual.
# Nothing else should run on the machine, because the pictures show times. An entry is SCREENSHOT:IMAGE, or one name for both.
IMAGES := readme_load readme_sweep readme_latency latency_tail readme_slow_cell:slow_cell first_loop first_workflow first_results first_timeline \
	first_step loop_stages loop_light_done_results:loop_results pipeline_light_edited_graph:pipeline faults_timeline \
	cluster_partition:cluster_view notebook-graph:notebook_graph load_levels_light_1280:load_levels
images: $(READY)
	$(RUN) pytest -q $(patsubst %,tests/browser/test_%.py,first_workflow stages latency loops items pipeline faults cluster_view notebook_graph load)
	cp build/screenshots/readme_graph.gif docs/images/
	for names in $(IMAGES); do cp build/screenshots/$${names%:*}.png docs/images/$${names#*:}.png || exit; done

# The guide, in build/docs: notebooks, pages and API, and the tutorials in JupyterLite.
docs: install
	$(RUN) sphinx -q -W --keep-going docs build/docs
	$(RUN) scripts.lite build/docs/lite

# A website with the tutorials, in build/lite. Clusters run in the browser tab.
lite: install
	$(RUN) scripts.lite build/lite

# Measures for about 70 minutes, and writes the figures into the README and the manual. Nothing else should run.
ONLY ?= cells everyday loops speed socket_calls memory unchanged kept_calls slow_link bottlenecks comparison load
bench: $(READY) $(if $(filter cells,$(ONLY)),$(MODEL_LIBRARIES)/installed)
	$(if $(filter cells,$(ONLY)),$(RUN) uv pip install --quiet --constraint constraints.txt statsmodels)
	for part in $(ONLY); do \
	  PYTHONPATH=$$(test $$part != cells || echo $(MODEL_LIBRARIES)) $(RUN) benchmarks.$$part || exit; \
	done

# Two cells load pretrained models from Hugging Face. Their libraries stay out of the environment of the tests.
$(MODEL_LIBRARIES)/installed: constraints.txt | $(READY)
	$(RUN) pip install --quiet --upgrade --target $(MODEL_LIBRARIES) --constraint constraints.txt \
	  torch==2.16.0 transformers==5.27.1 sentence-transformers==6.4.0
	touch $@

demo: $(READY)
	$(VENV)/bin/mpreg-lab demo

lab: $(READY)
	$(VENV)/bin/mpreg-lab lab

clean:
	rm -rf build dist .mypy_cache .pytest_cache .ruff_cache .hypothesis

$(READY): pyproject.toml constraints.txt
	$(PYTHON) -m venv $(VENV)
	# uv is several times faster than pip, but does not read pip's configuration, which may name another index.
	$(VENV)/bin/pip install --quiet --constraint constraints.txt uv
	$(RUN) uv pip install --constraint constraints.txt --editable ".[dev]" || \
		$(VENV)/bin/pip install --constraint constraints.txt --editable ".[dev]"
	touch $@

$(NODE_READY): package.json package-lock.json
	npm ci --engine-strict --ignore-scripts --no-audit --no-fund
	touch $@
