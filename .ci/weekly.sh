# The parts that `.ci/run all` adds. Each keeps its environment in build/.

# The whole gate: also the weekly programs, and all pairs of the crossings.
part_crossings() {
  make install
  .venv/bin/python -m tests.gate check --weekly
  .venv/bin/python -m tests.gate check --weekly --eager
}

# The tests with the mark "weekly", and more random inputs for hypothesis. With PyTorch, the oracle also draws tensors.
part_weekly() {
  from_debian chromium fonts-dejavu-core postgresql
  from_conda_forge firefox firefox geckodriver
  make install
  local libraries=$PWD/build/long/site-packages numba=$PWD/build/long/numba
  if [[ constraints.txt -nt build/long/installed ]]; then
    .venv/bin/pip install --quiet --upgrade --target "$libraries" --constraint constraints.txt \
      torch==2.16.0 jax pint mpmath statsmodels rdkit opencv-python-headless mlflow-skinny plotly rich \
      uvloop cython setuptools import-ipynb transformers==5.27.1 sentence-transformers==6.4.0
    # Numba supports a new NumPy some months late, so it brings the version that it needs.
    .venv/bin/pip install --quiet --upgrade --target "$numba" --only-binary :all: numba
    touch build/long/installed
  fi
  PYTHONPATH=$numba .venv/bin/pytest --runweekly -m weekly -k numba -n 0 tests/cluster/copies tests/notebook/workflow
  PATH=$PATH:$PWD/build/firefox/bin PYTHONPATH=$libraries \
    .venv/bin/pytest --runweekly -m "weekly or hypothesis" -k "not numba" -n auto --hypothesis-profile thorough --durations 20
}

# The recipe with pretrained models, which it downloads from Hugging Face.
part_models() {
  make install
  local libraries=$PWD/build/models/site-packages
  if [[ constraints.txt -nt build/models/installed || .ci/weekly.sh -nt build/models/installed ]]; then
    mkdir -p build/models
    .venv/bin/pip install --quiet --upgrade --target "$libraries" --constraint constraints.txt \
      torch==2.16.0 transformers==5.27.1 sentence-transformers==6.4.0
    touch build/models/installed
  fi
  PYTHONPATH=$libraries .venv/bin/pytest tests/models/test_ensemble.py
}

# The first tier, as far as it needs only the extra "test".
part_without_dev() {
  test_without_dev
}

# conda-forge's build of the Python that browser tabs have: the first tier, and the tests of code that reads or stores bytecode.
part_conda() {
  from_conda_forge "python-3.14" "python=3.14"
  local venv=build/venv-3.14
  make PYTHON="build/python-3.14/bin/python" VENV="$venv" test
  "$venv/bin/pytest" -m "not (slow or weekly)" -n auto tests/cluster/{cache,copies,sending} tests/notebook/{parallel,stages} \
    tests/stored/test_{other_pythons,earlier_*}.py
}

# conda-forge's build without the GIL: the README, and the tests of what it does differently.
part_free_threaded() {
  from_conda_forge python-free-threaded python-freethreading=3.14
  local venv=build/venv-free-threaded
  build/python-free-threaded/bin/python -m venv --clear "$venv"
  "$venv/bin/pip" install --quiet --constraint constraints.txt --editable ".[test]"
  "$venv/bin/python" -c 'import sys, mpreg_lab.cluster.local; sys.exit(sys._is_gil_enabled())'
  "$venv/bin/mpreg-lab" demo
  "$venv/bin/pytest" tests/notebook/test_free_threading.py tests/journeys/test_cells.py
}

part_windows() {
  from_debian binutils wine wine64
  make install
  # No test limits the time of a Wine that hangs.
  timeout 40m .venv/bin/python scripts/windows.py check quick
}

# The newest releases of libraries, as far as constraints.txt has older ones. Repair a failure before the next `make lock`.
part_newest() {
  local folder=$PWD/build/newest
  rm -rf "$folder"
  mkdir -p "$folder"
  make lock LOCKED="$folder/all.txt"
  if ! grep -vxFf constraints.txt "$folder/all.txt" | tee "$folder/newer.txt"; then
    echo "constraints.txt has the newest versions: there is nothing more to test"
    return
  fi
  .venv/bin/python -m uv pip install --quiet --no-deps --target "$folder/site-packages" --requirement "$folder/newer.txt"
  test_with "$folder/site-packages" tests/{protocol,transport,view,engine,notebook,testing} \
    tests/cluster/dask_pool/test_dask{,_data,_elsewhere}.py tests/cluster/{loops/test_joblib.py,futures/test_libraries.py}
}

# Runs pytest with the libraries of the folder $1.
test_with() {
  PYTHONPATH=$1 .venv/bin/pytest --runslow -m "not (weekly or integration and slow)" -n 3 "${@:2}"
}
