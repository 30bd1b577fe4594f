# Each target sets itself up: the first one that needs the virtual environment makes it.
#   make check       format, lint, types, JavaScript and the fast tests, each in one way: for every commit
#   make check-all   also the other ways, the tests marked "slow", notebooks, all supported kernels, and Binder
#   make fmt         fixes what a tool can fix         make demo    an example workflow, in this terminal
#   make lock        takes up new library versions     make lab     the tutorials in JupyterLab
#   make lite        the tutorials as a website, in which clusters run in the browser
#   make bench       measures speed and memory beside other projects, for docs/reference/measurements.md
#   make windows     the demo, tests and tutorials on Python for Windows, with Wine
#   make conda       the demo and the fast tests on conda-forge's newest Python
#   make coverage    which lines the fast tests execute
# PYTHON is the interpreter that creates the environment, VENV is its folder.

PYTHON ?= python3
VENV ?= .venv
RUN := $(VENV)/bin/python -m
READY := $(VENV)/installed
# PyTorch, JAX, Numba, pint, mpmath, RDKit and OpenCV are only for the long checks.
LARGE_LIBRARIES := build/long/site-packages
NODE_READY := node_modules/installed
BIOME := $(VENV)/bin/node node_modules/@biomejs/biome/bin/biome
# Some tests wait rather than compute, so there is one process more than processors.
PYTEST := $(RUN) pytest -n 3 --dist loadfile
# The order of the files. Otherwise, those with few tests come last, and some of them take the longest.
ORDERED := $(PYTEST) --no-loadscope-reorder
LOCK := $(RUN) uv pip compile --quiet --universal --python-version 3.11 --all-extras --upgrade --no-annotate \
	--no-emit-package mpreg-lab --custom-compile-command "make lock" pyproject.toml --output-file

# The tests start hundreds of Python processes: each starts faster with compiled modules.
unexport PYTHONDONTWRITEBYTECODE

.DELETE_ON_ERROR:
.PHONY: check check-all check-slow check-long core share format lint types javascript notebooks test other-ways coverage hunt oracle conformance kernels binder newest oldest lock fmt execute images \
	windows conda docs lite bench demo lab package clean

# The tests end last, so that the last line of a good run is theirs.
check: $(READY) $(NODE_READY)
	# The other tools use a single processor, one after the other.
	$(MAKE) --jobs=2 test types format lint javascript

check-all: check check-slow check-long

# The tests with the mark "slow", and those with random inputs (hypothesis). They compute rather than
# wait: browsers and kernels that share a processor only slow each other down. The order keeps the files of tests/browser
# together, which share a browser.
SLOW := $(ORDERED) -n 2 --durations=40 -m "slow or hypothesis" --hypothesis-profile=thorough
# These take the longest, or need large libraries.
LONG_TESTS := $(addprefix tests/,test_environments.py::test_clusters_work_with_each_python oracle/test_programs.py \
	browser/test_site.py browser/test_marimo.py docs/test_exercises.py docs/test_comparison.py conformance examples \
	cluster/faults/test_load.py cluster/copies/test_torch_and_pint.py cluster/copies/test_jax.py benchmarks \
	cluster/copies/test_numba.py cluster/copies/test_native_libraries.py \
	cluster/loops/test_cost.py browser/test_large_loops.py stored/test_several_programs.py testing/test_typing.py)

check-slow: $(READY) $(NODE_READY) notebooks other-ways
	$(SLOW) $(addprefix --deselect=,$(LONG_TESTS)) tests/test_environments.py tests

check-long: $(READY) $(NODE_READY) $(LARGE_LIBRARIES)/installed
	PYTHONPATH=$(abspath $(LARGE_LIBRARIES)) $(SLOW) $(LONG_TESTS)

# Of the tests that `make check` leaves out, those that each run of CI has.
core: $(READY) $(NODE_READY)
	$(RUN) scripts.ci_plan core

# One share of the others: the one whose turn it is, or `make share SHARE=3`.
share: $(READY) $(NODE_READY)
	$(RUN) scripts.ci_plan share $(SHARE)

$(LARGE_LIBRARIES)/installed: $(READY)
	$(VENV)/bin/pip install --quiet --upgrade --target $(@D) --constraint constraints.txt torch==2.13.0 jax pint numba \
		mpmath rdkit opencv-python-headless
	touch $@

format: $(READY)
	$(RUN) ruff format --check .

lint: $(READY)
	$(RUN) ruff check .

types: $(READY)
	$(RUN) mypy

# Format, lint, types and unit tests of the widgets' JavaScript. Node.js comes with the development tools.
javascript: $(READY) $(NODE_READY)
	$(VENV)/bin/python scripts/message_types.py
	$(BIOME) check --error-on-warnings
	$(VENV)/bin/node node_modules/typescript/bin/tsc
	$(VENV)/bin/node --test --test-reporter=dot "tests/**/*.test.js"

notebooks: $(READY)
	$(VENV)/bin/python scripts/notebooks.py --check
	# The tests of tutorial 12 are quicker without the plugin that runs notebooks.
	PYTEST_ADDOPTS="$$PYTEST_ADDOPTS -p no:nbval" $(PYTEST) -p nbval.plugin -p tests.kernel_ports --nbval --nbval-sanitize-with notebooks/nbval_sanitize.cfg -q notebooks

# check-slow runs all that this leaves out, except LONG_TESTS.
test: $(READY) $(NODE_READY)
	$(ORDERED) -m "not (slow or other_way or hypothesis)"

# The fast tests on websockets, on Dask and on processes of their own: see tests/other_ways.py.
other-ways: $(READY) $(NODE_READY)
	$(ORDERED) -m other_way

# `make coverage TESTS=tests/view` selects tests. Measuring makes them slower, so the report is written even if some fail.
coverage: $(READY) $(NODE_READY)
	rm -rf build/coverage
	$(RUN) coverage run -m pytest -n 3 --dist loadfile -m "not slow" $(TESTS); status=$$?; \
		$(RUN) coverage combine --quiet && $(RUN) coverage html --quiet --directory build/coverage && \
		$(RUN) coverage report --skip-covered && exit $$status

# Simulated histories with random faults, see tests/README.md: `make hunt SEEDS=20000`, `make hunt SEED=123`.
ONE_SEED = --seed $(SEED) $(if $(SHRINK),--shrink) $(if $(THRESHOLDS),--thresholds '$(THRESHOLDS)')
hunt: $(READY)
	$(RUN) tests.simulation.hunt $(if $(SEED),$(ONE_SEED) $(if $(FRAMES),--frames),\
		--seeds $(or $(SEEDS),1000) $(if $(FIRST),--first $(FIRST)) $(if $(PROCESSES),--processes $(PROCESSES)))

# Generated programs, compared with plain Python: `make oracle SEEDS=5000`, `make oracle SEED=123`.
# With LOOPS=1, they are cells with %%mpreg_parallel, and with LOOPS=workflow, with %%mpreg_workflow.
oracle: $(READY)
	$(RUN) tests.oracle.$(if $(LOOPS),loops,search) $(if $(filter workflow,$(LOOPS)),--workflow) \
		$(if $(DASK),--dask) $(if $(CELLS),--cells) $(if $(SEED),$(ONE_SEED),\
		--seeds $(or $(SEEDS),1000) $(if $(FIRST),--first $(FIRST)) $(if $(PROCESSES),--processes $(PROCESSES)))

# The tests of CPython's executors and of joblib, on clusters. CPYTHON is a Python 3.13 with its package `test`, which
# many distributions and container images leave out.
CPYTHON ?= python3.13
conformance: $(READY)
	$(RUN) uv venv --quiet --allow-existing --python $(CPYTHON) build/conformance
	$(RUN) uv pip install --quiet --python build/conformance --constraint constraints.txt --requirement pyproject.toml
	build/conformance/bin/python -m tests.conformance.cpython
	$(RUN) tests.conformance.joblib_plugin --nodes processes
	$(RUN) tests.conformance.joblib_plugin --nodes threads

# With the oldest ipykernel 7; `make kernels RELEASES="7.0 7.2"` tests others.
RELEASES ?= 7.0
kernels: $(READY)
	$(VENV)/bin/python scripts/kernels.py $(RELEASES)

# Needs Wine and micromamba, see tests/README.md. `make windows PARTS="tests oracle"` selects parts; CI runs `quick`.
windows: $(READY)
	$(VENV)/bin/python scripts/windows.py check $(PARTS)

# Needs micromamba. The version is pinned like those of libraries, so that a new release cannot make a fresh clone fail.
CONDA_PYTHON ?= 3.15
CONDA := build/conda-$(CONDA_PYTHON)
conda: $(CONDA)/python/bin/python
	PYTEST_ADDOPTS="$$PYTEST_ADDOPTS -p tests.no_skips" $(MAKE) PYTHON=$< VENV=$(CONDA)/venv demo test

$(CONDA)/python/bin/python:
	micromamba create --yes --quiet --prefix ./$(CONDA)/python --channel conda-forge python=$(CONDA_PYTHON)

# What Binder does, in an environment of its own, with the first tutorial.
binder: $(READY)
	$(VENV)/bin/python scripts/binder.py

# Updates the versions of all libraries in constraints.txt. New releases are only used after that.
lock: $(READY)
	$(LOCK) constraints.txt

# Tests the newest releases of libraries, as far as constraints.txt has older ones, with the parts of the package that use
# libraries.
USE_LIBRARIES := $(addprefix tests/,protocol transport view engine notebook testing \
	cluster/dask_pool/test_dask.py cluster/dask_pool/test_dask_data.py cluster/dask_pool/test_dask_elsewhere.py cluster/loops/test_joblib.py \
	cluster/futures/test_libraries.py)
newest: $(READY)
	rm -rf build/newest && mkdir -p build/newest
	$(LOCK) build/newest/all.txt
	@if grep -vxFf constraints.txt build/newest/all.txt >build/newest/newer.txt; then \
		cat build/newest/newer.txt; \
		$(RUN) uv pip install --quiet --no-deps --target build/newest/lib --requirement build/newest/newer.txt && \
		PYTHONPATH=build/newest/lib $(PYTEST) -m "not slow" $(USE_LIBRARIES); \
	else echo "constraints.txt has the newest versions: there is nothing more to test"; fi

# Tests the lowest versions that pyproject.toml allows, as far as they have wheels for this Python. They come first on the
# import path, and hide those of the environment. `make oldest PARTS=quick` only tests what depends most on pandas and NumPy.
OLDEST := build/oldest
OLDEST_QUICK := $(addprefix tests/,values oracle/test_apply.py client/loop/test_apply.py \
	view/formats/test_preview.py view/summaries/test_frames.py notebook/parallel/test_older_libraries.py \
	cluster/loops/test_one_line.py cluster/copies/test_values.py cluster/copies/test_copies.py cluster/copies/test_caller_context.py)
OLDEST_ALL := $(filter-out tests/view/%,$(OLDEST_QUICK)) $(addprefix tests/,view notebook/widgets protocol transport \
	engine/tracking/test_tracking.py cluster/cache/test_file_inputs.py cluster/memory/test_large_values.py cluster/loops/test_joblib.py cluster/dask_pool)
# Old libraries use what newer ones have deprecated.
OLDEST_WARNINGS := -W ignore::pyparsing.PyparsingDeprecationWarning -W "ignore:Deprecated in traitlets 4.1"
oldest: $(OLDEST)/installed
	PYTHONPATH=$(abspath $(OLDEST)/site-packages) $(PYTEST) $(OLDEST_WARNINGS) -m "not slow" \
		$(if $(filter quick,$(PARTS)),$(OLDEST_QUICK),$(OLDEST_ALL))

$(OLDEST)/installed: $(READY)
	rm -rf $(@D) && mkdir -p $(@D)
	# The libraries that have adapters are only in the extra "dev".
	grep -oE '\b(numpy|polars|pyarrow|pydantic)>=[0-9.]+' pyproject.toml | $(RUN) uv pip compile --quiet --no-deps \
		--resolution lowest-direct --only-binary :all: --extra notebook --extra dask --extra examples pyproject.toml - \
		--output-file $(@D)/lowest.txt
	# What these libraries need keeps its version of constraints.txt, if that fits.
	cp constraints.txt $(@D)/all.txt
	echo "dask[dataframe]" | $(RUN) uv pip compile --quiet --no-annotate --no-header $(@D)/lowest.txt - --output-file $(@D)/all.txt
	grep -vxFf constraints.txt $(@D)/all.txt | \
		$(RUN) uv pip install --quiet --no-deps --target $(@D)/site-packages --requirement -
	# IPython 7 adds its extensions to the import path, where this package would hide our tests from node processes.
	rm -rf $(@D)/site-packages/IPython/extensions/tests
	touch $@

fmt: $(READY) $(NODE_READY)
	$(RUN) ruff format .
	$(RUN) ruff check --fix .
	$(VENV)/bin/python scripts/notebooks.py --write
	$(BIOME) check --write

# Runs the notebooks and stores their outputs.
execute: $(READY)
	$(VENV)/bin/python scripts/notebooks.py --execute

# Records the animation of the README, and takes the screenshots of the README and the manual.
# Nothing else should run on the machine, because the pictures show times. An entry is SCREENSHOT:IMAGE, or one name for both.
IMAGES := readme_sweep readme_latency latency_tail readme_slow_cell:slow_cell first_loop first_workflow first_results first_timeline \
	first_step loop_stages loop_light_done_results:loop_results pipeline_light_edited_graph:pipeline faults_timeline \
	cluster_partition:cluster_view
images: $(READY)
	$(RUN) pytest -q $(patsubst %,tests/browser/test_%.py,first_workflow stages latency loops items pipeline faults cluster_view)
	cp build/screenshots/readme_graph.gif docs/images/
	for names in $(IMAGES); do cp build/screenshots/$${names%:*}.png docs/images/$${names#*:}.png || exit; done

# The guide, in build/docs: notebooks, pages and API, and the tutorials in JupyterLite.
docs: $(READY) $(NODE_READY)
	$(RUN) sphinx -q -W --keep-going docs build/docs
	$(RUN) scripts.lite build/docs/lite

# A website with the tutorials, in build/lite. Clusters run in the browser tab.
lite: $(READY) $(NODE_READY)
	$(RUN) scripts.lite build/lite

# Measures mpreg_lab and other projects for about 40 minutes and writes the figures into docs/reference/measurements.md and the README.
# Nothing else should run on the machine.
# `make bench LOADS="shuffle pairs"` only measures these loads with large data, and prints their figures.
# `make bench ONLY=unchanged` only runs one part: cells, everyday, loops, speed, memory, unchanged or link.
# ROUNDS=1 shortens the parts cells, everyday and speed to one round.
ONLY ?= $(if $(LOADS),memory,cells everyday loops speed memory unchanged link)
bench: $(READY)
	$(if $(filter-out cells everyday loops speed memory unchanged link,$(ONLY)),$(error ONLY must be cells, everyday, loops, speed, memory, unchanged or link))
	$(if $(filter cells,$(ONLY)),$(RUN) benchmarks.cells $(if $(ROUNDS),--rounds $(ROUNDS)))
	$(if $(filter everyday,$(ONLY)),$(RUN) benchmarks.everyday $(if $(ROUNDS),--rounds $(ROUNDS)))
	$(if $(filter loops,$(ONLY)),$(RUN) benchmarks.loops)
	$(if $(filter speed,$(ONLY)),$(RUN) benchmarks.speed $(if $(ROUNDS),--rounds $(ROUNDS)))
	$(if $(filter memory,$(ONLY)),$(RUN) benchmarks.memory $(LOADS))
	$(if $(filter unchanged,$(ONLY)),$(RUN) benchmarks.unchanged)
	$(if $(filter link,$(ONLY)),$(RUN) benchmarks.slow_link $(if $(ROUNDS),--rounds $(ROUNDS)))

demo: $(READY)
	$(VENV)/bin/mpreg-lab demo

lab: $(READY)
	$(VENV)/bin/mpreg-lab lab

package: $(READY)
	$(RUN) build --outdir dist

clean:
	rm -rf build dist .mypy_cache .pytest_cache .ruff_cache .hypothesis

$(READY): pyproject.toml constraints.txt
	$(PYTHON) -m venv $(VENV)
	# uv is several times faster than pip, but does not read pip's configuration, which may name another index.
	$(VENV)/bin/pip install --quiet --constraint constraints.txt uv
	$(RUN) uv pip install --constraint constraints.txt --editable ".[dev]" || \
		$(VENV)/bin/pip install --constraint constraints.txt --editable ".[dev]"
	touch $@

$(NODE_READY): package.json package-lock.json | $(READY)
	$(VENV)/bin/npm ci --ignore-scripts --no-audit --no-fund
	touch $@
