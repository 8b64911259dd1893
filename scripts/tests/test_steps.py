"""A tier passes only if its steps ran and passed."""

import os
import re
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

LIB = Path(__file__).resolve().parents[1] / "lib"
INHERITED = {name: os.environ[name] for name in ("PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME") if name in os.environ}


def run(steps, **variables):
    script = f"""
        for name in cache skip steps; do . "{LIB}/$name.sh"; done
        fails_midway() {{ false; true; }}
        tier() {{ {steps}; }}
        check_step_names tier
        run_steps tier "$0/results"
        report
    """
    with tempfile.TemporaryDirectory() as folder:
        return subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script, folder], cwd=folder, env=INHERITED | variables,
            capture_output=True, text=True, timeout=120, check=False, start_new_session=True,
            preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
        )


class Steps(unittest.TestCase):
    def folder(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return Path(folder.name)

    def test_failures_and_timeouts_are_reported_and_later_steps_run(self):
        result = run("beside a 1 false; waiting b 1 fails_midway; waiting c 0.02 sleep 100; waiting d 1 true")
        self.assertEqual(result.returncode, 1)
        for line in ("failed: a: exit code 1", "failed: b: exit code 1", "failed: c: timed out", " s  d\n"):
            self.assertIn(line, result.stdout)

    def test_the_report_ends_with_the_last_lines_of_each_failed_step(self):
        result = run("beside a 1 sh -c 'seq 5; exit 3'; waiting b 1 sh -c 'echo the cause >&2; exit 1'; waiting c 1 echo fine")
        expected = ["failed: a: exit code 3", "    2", "    3", "    4", "    5", "failed: b: exit code 1", "    the cause"]
        self.assertEqual(result.stdout.splitlines()[-len(expected):], expected)

    def test_a_hangup_ends_the_steps_in_the_background_and_reports_earlier_failures(self):
        trace = self.folder() / "trace"
        result = run("""
            waiting a 1 false
            beside b 1 sh -c 'echo $$ >"$0/pid"; exec sleep 100' "$0"
            computing c 1 sleep 100
            computing d 1 sh -c 'echo started >"$TRACE"'
            until [ -s "$0/pid" ]; do sleep 0.01; done
            cat "$0/pid" >&2
            kill -HUP -- -$$""", TRACE=str(trace))
        self.assertEqual(result.returncode, 130)
        self.assertIn("failed: a: exit code 1", result.stdout)
        self.assertFalse(Path("/proc", result.stderr.split()[0]).exists())
        self.assertFalse(trace.exists())

    def test_only_named_steps_run(self):
        steps = "waiting etcd 1 false; waiting etcd-suite 1 true"
        for names, code in (("etcd-suite", 0), ("etcd-suite etcd", 1), ("etcd-suite\netcd", 1), ("suite", 2)):
            self.assertEqual(run(steps, STEPS=names).returncode, code, names)

    def test_a_skip_fails_only_where_it_is_unexpected(self):
        for variables, code in (({}, 0), ({"EXPECTED_SKIPS": "demo\npods"}, 0), ({"EXPECTED_SKIPS": ""}, 1)):
            result = run("waiting pods 1 skip 'no root'", **variables)
            self.assertEqual(result.returncode, code, variables)
            self.assertIn("skipped: pods: no root", result.stdout)

    def test_a_failed_computing_step_fails_the_run_and_the_next_one_runs(self):
        result = run("computing a 1 false; computing b 1 echo output of b")
        self.assertEqual(result.returncode, 1)
        for line in ("failed: a: exit code 1", "output of b"):
            self.assertIn(line, result.stdout)

    def test_computing_steps_run_in_order_beside_waiting_ones_and_timed_ones_run_alone(self):
        trace = self.folder() / "trace"
        result = run("""
            computing a 1 sh -c 'until grep -qs waiting "$TRACE"; do sleep 0.01; done; sleep 0.3; echo first >>"$TRACE"'
            computing b 1 sh -c 'chrt --pid $$ | grep -o SCHED_IDLE >>"$TRACE"'
            waiting c 1 sh -c 'echo waiting >>"$TRACE"'
            timed d 1 sh -c 'echo timed >>"$TRACE"'""", TRACE=str(trace))
        self.assertEqual(result.returncode, 0, result.stdout)
        self.assertEqual(trace.read_text().split(), ["waiting", "first", "SCHED_IDLE", "timed"])

    def test_the_report_has_the_processor_time_of_each_step(self):
        result = run("waiting busy 1 python3 -c 'import time\nwhile time.process_time() < 0.6: pass'; waiting idle 1 true")
        seconds = {name: int(cpu) for cpu, name in re.findall(r"(?m)^ *\d+ s +(\d+) s  (\w+)$", result.stdout)}
        self.assertGreater(seconds["busy"], seconds["idle"])

    def test_unavailable_packages_are_reported_but_fail_no_run(self):
        result = run("waiting suite 1 unavailable 'no download'", EXPECTED_SKIPS="", GITHUB_ACTIONS="true")
        self.assertEqual(result.returncode, 0)
        for line in ("\nwarning: suite did not run: no download", "\n::warning::suite did not run"):
            self.assertIn(line, result.stdout)
        self.assertNotIn("all passed", result.stdout)

    def test_a_step_that_leaves_no_result_fails_the_run(self):
        result = run("chrt() { false; }; computing a 1 true; waiting b 1 true")
        self.assertEqual(result.returncode, 1)
        self.assertIn("failed: a: it has left no result", result.stdout)

    def test_a_second_run_does_not_erase_the_results_of_the_first(self):
        result = run("""waiting a 1 false; (run_steps true "$RESULTS") || echo "exit code $?" """)
        for line in ("exit code 2", "failed: a: exit code 1"):
            self.assertIn(line, result.stdout)
