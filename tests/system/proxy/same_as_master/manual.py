"""Usage: manual UNREPLICATED_WRITES_MD

Fails unless the manual's section on wrongly replicated commands names every command of each known form.
"""

import re
import sys
from pathlib import Path

from .known_forms import KNOWN_FORMS

HEADING = "## Commands that a server replicates wrongly"


def main() -> None:
    section = Path(sys.argv[1]).read_text().partition(f"\n{HEADING}\n")[2].partition("\n## ")[0]
    named = set(re.findall(r"[A-Z]+", section))
    missing = [f"{command.upper()} ({form.name})" for form in KNOWN_FORMS for command in form.commands if command.upper() not in named]
    if missing:
        sys.exit(f'"{HEADING}" lacks:\n' + "\n".join(missing))


if __name__ == "__main__":
    main()
