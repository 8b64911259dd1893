"""A tier passes only if its steps ran and passed."""

import os
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

LIB = Path(__file__).resolve().parents[1] / "lib"


def run(steps, **variables):
    script = f"""
        . ./steps.sh
        . ./skip.sh
        fails_midway() {{ false; true; }}
        tier() {{ {steps}; }}
        check_step_names tier
        run_steps tier "${{FOLDER:-$0}}/results" "${{VERSION:-}}"
    """
    with tempfile.TemporaryDirectory() as folder:
        return subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script, folder], cwd=LIB, env={"PATH": os.environ["PATH"], **variables},
            capture_output=True, text=True, timeout=120, check=False, start_new_session=True,
            preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
        )


class Steps(unittest.TestCase):
    def test_failures_and_timeouts_are_reported_and_later_steps_run(self):
        result = run("beside a 1 false; step b 1 fails_midway; step c 0.02 sleep 100; step d 1 true")
        self.assertEqual(result.returncode, 1)
        for line in ("failed: a: exit code 1", "failed: b: exit code 1", "failed: c: timed out", " s  d\n"):
            self.assertIn(line, result.stdout)

    def test_a_hangup_ends_the_steps_in_the_background_and_reports_earlier_failures(self):
        result = run("""
            step a 1 false
            beside b 1 sh -c 'echo $$ >"$0/pid"; exec sleep 100' "$0"
            until [ -s "$0/pid" ]; do sleep 0.01; done
            cat "$0/pid" >&2
            kill -HUP -- -$$""")
        self.assertEqual(result.returncode, 130)
        self.assertIn("failed: a: exit code 1", result.stdout)
        self.assertFalse(Path("/proc", result.stderr.split()[0]).exists())

    def test_only_named_steps_run(self):
        steps = "step etcd 1 false; step etcd-suite 1 true"
        for names, code in (("etcd-suite", 0), ("etcd-suite etcd", 1), ("etcd-suite\netcd", 1), ("suite", 2)):
            self.assertEqual(run(steps, STEPS=names).returncode, code, names)

    def test_a_skip_fails_only_where_it_is_unexpected(self):
        for variables, code in (({}, 0), ({"EXPECTED_SKIPS": "demo\npods"}, 0), ({"EXPECTED_SKIPS": ""}, 1)):
            result = run("step pods 1 skip 'no root'", **variables)
            self.assertEqual(result.returncode, code, variables)
            self.assertIn("skipped: pods: no root", result.stdout)

    def test_a_run_continues_with_the_steps_that_have_not_passed_on_this_version(self):
        with tempfile.TemporaryDirectory() as folder:
            def started(last, version, **variables):
                steps = f"always a 1 true; step b 1 true; step c 1 skip why; step d 1 {last}"
                lines = run(steps, FOLDER=folder, VERSION=version, **variables).stdout.splitlines()
                return "".join(line[3:] for line in lines if line.startswith("== "))

            self.assertEqual([started("false", version) for version in ("1", "1", "2", "", "")], ["abcd", "acd", "abcd", "abcd", "abcd"])
            self.assertEqual(started("false", "1", STEPS="b"), "ab")
            self.assertEqual([started("true", "1") for _ in range(2)], ["acd", "abcd"])
