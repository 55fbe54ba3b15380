"""Builds the wheel with maturin, after staging the programs and licences, which maturin does not add to an extension.

`pip wheel --config-settings profile=dist` chooses the Cargo profile, and `compatibility=TAG` the platform tag.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import maturin  # type: ignore[import-not-found, import-untyped, unused-ignore]

CHECKOUT = Path(__file__).resolve().parents[2]
DATA = Path(__file__).resolve().with_name("posthaste.data")


def build_wheel(
    wheel_directory: str, config_settings: Mapping[str, str] | None = None, metadata_directory: str | None = None
) -> str:
    return str(maturin.build_wheel(wheel_directory, _stage(config_settings or {})))


def build_editable(
    wheel_directory: str, config_settings: Mapping[str, str] | None = None, metadata_directory: str | None = None
) -> str:
    return str(maturin.build_editable(wheel_directory, _stage(config_settings or {})))


class UnsupportedOperation(Exception):
    """PEP 517 prescribes this name."""


def build_sdist(sdist_directory: str, config_settings: Mapping[str, str] | None = None) -> str:
    raise UnsupportedOperation("there is no source distribution; build a wheel from the repository")


def _stage(settings: Mapping[str, str]) -> dict[str, list[str]]:
    """Fills the wheel's data directory, and returns the settings for maturin."""
    if not shutil.which("cargo"):
        sys.exit("building Posthaste needs Rust, but `cargo` is not in PATH; install Rust, or install a built wheel")
    profile = ["--profile", settings.get("profile", "release")]
    shutil.rmtree(DATA, ignore_errors=True)
    (DATA / "scripts").mkdir(parents=True)
    # With both packages Cargo resolves the same features as for maturin, which then reuses this build.
    build = ["cargo", "build", "--locked", *profile, "--package=posthaste", "--package=python", "--bins"]
    for line in subprocess.check_output([*build, "--message-format=json-render-diagnostics"]).splitlines():
        if program := json.loads(line).get("executable"):
            subprocess.run(["strip", "-S", "-o", DATA / "scripts" / Path(program).name, program], check=True)
    licences = DATA / "data/share/doc/posthaste"
    subprocess.run([CHECKOUT / "node/package/notices", licences, "python"], check=True)
    shutil.copy(CHECKOUT / "LICENSE", licences)
    return {"maturin.build-args": [*profile, "--compatibility", settings.get("compatibility", "off")]}
