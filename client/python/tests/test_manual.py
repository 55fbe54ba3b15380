"""The manual's Python page works as printed, and the package agrees with the reference pages."""

import inspect
import os
import re
import shutil
import signal
import subprocess
import sys
from importlib import metadata

import pytest
from support import DOCS

import posthaste

BLOCKS = re.findall(r"^```python\n(.*?)^```", (DOCS / "guide/python.md").read_text(), re.MULTILINE | re.DOTALL)


@pytest.fixture
def examples(tmp_path):
    assert BLOCKS
    files = [tmp_path / f"example_{number}.py" for number in range(len(BLOCKS))]
    for file, block in zip(files, BLOCKS):
        file.write_text(block)
    return files


def test_the_examples_run_on_a_cluster_from_the_wheel_without_rust(examples):
    assert not shutil.which("cargo") and shutil.which("posthasted").startswith(sys.prefix)
    with subprocess.Popen(["posthasted", "cluster"], stdout=subprocess.PIPE, text=True) as cluster:
        try:
            nodes = next(line for line in cluster.stdout if "POSTHASTE_NODES=" in line).split("=")[1].strip("'\n")
            environment = {**os.environ, "POSTHASTE_NODES": nodes}
            for file, block in zip(examples, BLOCKS):
                runner = ["-m", "pytest"] if "def test_" in block else []
                output = subprocess.check_output([sys.executable, *runner, file], env=environment, text=True)
                assert re.search(".*".join(map(re.escape, re.findall("# prints (.*)", block))), output, re.DOTALL)
            assert b'{"total":' in subprocess.check_output(["posthaste", "receive", "invoices"], env=environment)
        finally:
            cluster.send_signal(signal.SIGTERM)


def test_the_examples_type_check(examples, tmp_path):
    subprocess.run([sys.executable, "-m", "mypy", "--strict", *examples], cwd=tmp_path, check=True)


def test_the_stubs_match_the_native_module(tmp_path):
    subprocess.run([sys.executable, "-m", "mypy.stubtest", "posthaste._native"], cwd=tmp_path, check=True)


def test_every_error_code_has_its_exception():
    table = (DOCS / "reference/errors.md").read_text().split("\n## ")[1]
    codes = re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE)
    assert len(codes) == len(posthaste.Error.__subclasses__())
    for code in codes:
        assert getattr(posthaste, code.title().replace("_", "") + "Error").code == code


@pytest.mark.parametrize("name", ["Client", "Queue", "Topic", "Transaction"])
def test_both_apis_have_the_same_methods_and_defaults(name):
    def methods(api):
        public = ((name, inspect.signature(it)) for name, it in inspect.getmembers(api) if name[0] != "_")
        return {
            name: [(it.name, it.kind, it.default) for it in signature.parameters.values()] for name, signature in public
        }

    assert methods(getattr(posthaste, name)) == methods(getattr(posthaste, "Async" + name))


def test_the_wheel_has_its_version_and_the_notices_of_linked_code():
    assert posthaste.__version__ == metadata.version("posthaste")
    files = {file.name: file for file in metadata.files("posthaste")}
    assert "Apache License" in files["LICENSE"].read_text()
    assert all(name in files["THIRD-PARTY-NOTICES"].read_text() for name in ["PyO3", "Daan Leijen"])
