"""Follows a page of the manual in a directory outside the checkout, as a reader would."""

import os
import re
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

TUTORIAL = Path(__file__).resolve().parents[3] / "docs/tutorial.md"
QUICKSTART = TUTORIAL.with_name("quickstart.md")
README = TUTORIAL.parents[1] / "README.md"
FOREIGN_WARNINGS = (
    "superuser privileges",  # Celery's, if the tests run as root
    "remove second argument of ws_handler",  # from websockets, about uvicorn 0.32.0
)
LONG_RUNNING = ("uvicorn ", "python manage.py concord run")
COMMAND_TIMEOUT_S = 300


@dataclass(frozen=True)
class CodeBlock:
    language: str
    text: str


def blocks_of(step, page=TUTORIAL):
    """Return the code blocks under the heading with this number."""
    (section,) = re.findall(rf"(?ms)^## {step}\. .*?(?=^## )", page.read_text())
    return _blocks_in(section)


def readme_blocks(heading):
    """Return the README's code blocks under this heading."""
    (section,) = re.findall(rf"(?ms)^##? {heading}\n.*?(?=^## )", README.read_text())
    return _blocks_in(section)


def _blocks_in(section):
    return [CodeBlock(*block) for block in re.findall(r"(?ms)^```(\w+)\n(.*?)^```", section)]


class TutorialReader:
    """A shell in `folder`. It keeps the activated environment and the running servers."""

    def __init__(self, folder, environment):
        self.folder = folder
        self.environment = dict(environment)
        self.activation = ""
        self.processes = {}
        self._output = self._errors = ""

    def follow(self, *blocks):
        for block in blocks:
            if block.language == "console":
                for line in block.text.splitlines():
                    self._type(line.removeprefix("$ "))
            elif block.language == "text":
                assert self._output.endswith(block.text), self._output
            else:
                self._use_python(block.text)

    def run(self, command, *, stdin="", status=0):
        """Run a shell command and return its standard output."""
        process = subprocess.run(
            ["bash", "-c", self.activation + command],
            cwd=self.folder,
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert process.returncode == status, f"{command}\n{process.stdout}\n{process.stderr}"
        self._errors += process.stderr
        return process.stdout

    def start(self, command):
        """Run a command in a terminal of its own, replacing an earlier run of it."""
        self.stop(command)
        with (self.folder / "terminals.log").open("a") as log:
            self.processes[command] = subprocess.Popen(
                # A shell's background job, which pytest may be, ignores SIGINT.
                ["env", "--default-signal=INT", "bash", "-c", f"{self.activation}exec {command}"],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def stop(self, command):
        """Press Ctrl-C in the command's terminal, and wait for it to exit."""
        if (process := self.processes.pop(command, None)) is None:
            return
        assert process.poll() is None, f"{command} has exited:\n{self.terminals()}"
        os.killpg(process.pid, signal.SIGINT)
        try:
            process.wait(60)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            raise

    def terminals(self):
        """Return all output of the long-running commands."""
        log = self.folder / "terminals.log"
        return log.read_text() if log.exists() else ""

    def warnings(self):
        """Return the warnings of Python and of system checks that the commands have printed."""
        lines = re.findall(r".*(?:\w+Warning: |\(\w+\.W\d+\)).*", self._errors + self.terminals())
        return [line for line in lines if not any(text in line for text in FOREIGN_WARNINGS)]

    def append(self, path, text):
        with (self.folder / path).open("a") as file:
            file.write(f"\n{text}")

    def _type(self, command):
        if command.startswith(". "):
            self.activation = f"{command}; "
        elif command.endswith("runserver"):  # its default port may be in use
            self.start(f"{command} {self.environment['UVICORN_PORT']}")
        elif command.startswith(LONG_RUNNING):
            self.start(command)
        else:
            self.run(command)

    def _use_python(self, text):
        instruction = re.match(r"# (Append to|Write to|Run in:) (.+)", text)
        assert instruction, f"this block does not say where it goes:\n{text}"
        verb, target = instruction.groups()
        if verb == "Append to":
            self.append(target, text)
        elif verb == "Write to":
            (self.folder / target).write_text(text)
        else:
            self._output = self.run(target, stdin=text)
