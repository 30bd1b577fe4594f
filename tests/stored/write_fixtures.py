"""Let a commit of the package write a store, a JSON file and a failure file, which later versions must open.

    python tests/stored/write_fixtures.py COMMIT tests/stored/fixtures/NAME [PART...]

The parts are the functions in `PARTS` of program.py. The files contain code of the Python that runs this script.
Never write a fixture again that is in the repository: add one for each new format.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).parent
# A relative name keeps the paths of this machine out of code and tracebacks. Without pyarrow, tables do not need it.
START = """
import sys
sys.modules["pyarrow"] = None
sys.version = "{}.{}.0 (main, Jan  1 2026, 00:00:00) [GCC]".format(*sys.version_info)  # Cache keys contain the build.
exec(compile(open("program.py").read(), "program.py", "exec"))
"""


def main(commit: str, target: str, *parts: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        archive = ["git", "archive", "--output", f"{folder}/package.zip", commit, "mpreg_lab"]
        subprocess.run(archive, cwd=HERE.parents[1], check=True)
        shutil.unpack_archive(f"{folder}/package.zip", folder)
        shutil.copy(HERE / "program.py", folder)
        Path(folder, "written").mkdir()
        subprocess.run([sys.executable, "-c", START, *parts], cwd=folder, check=True)
        shutil.copytree(Path(folder, "written"), target)


if __name__ == "__main__":
    main(*sys.argv[1:])
