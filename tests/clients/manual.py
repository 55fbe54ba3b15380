"""The blocks of the manual, which the tests run as they are printed."""

import os
import re
import subprocess
from pathlib import Path

from cluster import PROGRAMS

ROOT = Path(__file__).parents[2]


def block(page: str, heading: str, language: str) -> str:
    """The first block in this language below the heading."""
    _, below = re.split(rf"^#+ {re.escape(heading)}$", (ROOT / "docs/guide" / page).read_text(), flags=re.MULTILINE)
    found = re.search(rf"^```{language}\n(.*?)^```$", below, re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no {language} below `{heading}`"
    return found[1]


def variables_of_a_client(folder: Path) -> dict[str, str]:
    """The environment of somebody who has `shop.pass` in this folder, and follows the page on SQS."""
    script = block("sqs.md", "Celery and JavaScript in a secured cluster", "sh") + "env -0"
    variables = os.environ | {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
    printed = subprocess.check_output(["sh", "-ec", script], cwd=folder, env=variables, text=True)
    return dict(line.split("=", 1) for line in printed.split("\0") if line)
