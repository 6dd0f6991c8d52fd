#!/usr/bin/env python3
"""Usage: scripts/import-cycles.py DIRECTORY...

Fails if the modules of a Python package or a TypeScript source tree import each other in a cycle.
Every import counts, including those of types and those inside functions. ESLint's no-cycle rule
would skip the imports of types.
"""

import ast
import graphlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path


def typescript_imports(file: Path) -> Iterator[Path]:
    for name in re.findall(r"""\b(?:from|import)[\s(]*["'](\.[^"']*)\.js["']""", file.read_text()):
        yield (file.parent / f"{name}.ts").resolve()


def python_names(node: ast.AST) -> list[str]:
    """Returns the modules that a node may import. A computed part of a name becomes *."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        module = "." * node.level + (node.module or "")
        return [f".{alias.name}" for alias in node.names] if module == "." else [module]
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"):
        return [re.sub(r"\{.*?\}", "*", ast.unparse(node.args[0]).removeprefix("f").strip("'"))]
    return []


def python_imports(file: Path) -> Iterator[Path]:
    """Yields the files of the same package that a file imports. The package must have no subpackages."""
    for node in ast.walk(ast.parse(file.read_text())):
        for name in python_names(node):
            package, _, module = name.partition(".")
            if package in ("", file.parent.name):
                # A name that is not a module is defined by the package itself.
                yield from list(file.parent.glob(f"{module}.py")) or [file.with_name("__init__.py")]


def problem(directory: Path) -> str | None:
    graph = {file: set(python_imports(file)) - {file} for file in directory.glob("*.py")}
    graph |= {file: set(typescript_imports(file)) for file in directory.rglob("*.ts")}
    if not any(graph.values()):
        return "found no imports"
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        return "import cycle: " + " -> ".join(str(file.relative_to(directory)) for file in reversed(error.args[1]))
    return None


if __name__ == "__main__":
    problems = [f"{name}: {found}" for name in sys.argv[1:] if (found := problem(Path(name).resolve()))]
    sys.exit("\n".join(problems) or (None if sys.argv[1:] else __doc__))
