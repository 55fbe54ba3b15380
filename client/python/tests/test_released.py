"""The Python examples in the guides of the last release still work as printed."""

import re
import subprocess
import sys

import pytest
from support import DOCS, counts, until

PAGE = (DOCS.parent / "tests/compat/c48f5725/python.md").read_text()
SCRIPTS = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
FILES = dict(re.findall(r"^```python (\S+)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
assert SCRIPTS and FILES


@pytest.mark.parametrize("script", SCRIPTS, ids=range(len(SCRIPTS)))
def test_a_script_prints_what_it_did(script, posthaste_cluster, tmp_path):
    (tmp_path / "example.py").write_text(script)
    runner = ["-m", "pytest"] if "def test_" in script else []
    output = subprocess.check_output([sys.executable, *runner, "example.py"], cwd=tmp_path, text=True)
    assert re.search(".*".join(map(re.escape, re.findall("# prints (.*)", script))), output, re.DOTALL)


def test_the_tasks_run(client, module, tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in {**FILES, "shop/__init__.py": ""}.items():
        (tmp_path / name).write_text(text)
    for arguments in (["shop.api"], ["send"], ["pytest", "test_shop.py"]):
        assert module(*arguments).wait() == 0
    worker = module("posthaste", "worker", "shop.hooks:app", "--processes=1")
    worker.expect("(?s)charging, attempt 1.*invoice for order 17")
    until(lambda: counts(client.queue("mail")) == (0, 0, 1))
