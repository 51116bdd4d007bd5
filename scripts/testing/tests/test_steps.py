"""Tests which steps `make test` runs, on stand-ins for machines that lack something."""

import re
import shutil

import test_commands
from test_commands import ROOT

STEPS = "scripts/testing/test-steps"
# Stand-ins for a machine that has everything.
COMPLETE = {
    "id": "echo 0",
    "sudo": "exit 1",
    "unshare": 'while [[ $1 == -* ]]; do shift; done; exec "$@"',
    "chrt": 'exec "${@:3}"',
    "readlink": "echo 'user:[4026531837]'",
    "losetup": "echo /dev/null",
    "git": "",
    "cargo": "",
    "apt-get": "",
    "dpkg-query": "",
    "scripts/build/check-fuse": "",
    "scripts/build/rocksdb": "",
    "scripts/build/source-times": "",
    "scripts/testing/timed": '"${@:3}" && echo "$2 0 0 ok" >>"$1"',
    "scripts/testing/stall": 'exec "${@:3}"',
}


class Steps(test_commands.Checkout):
    def setUp(self):
        super().setUp()
        (self.root / ".git").touch()
        with (self.root / "scripts/testing/requirements/machine.py").open("a") as machine:
            machine.write(
                'reach = lambda name, _: f"no {name}" if "OFFLINE" in os.environ else None\n'
            )
            machine.write('pypi = lambda: reach("PyPI", "")\n')
            machine.write('sys.version_info = (3, int(os.environ.get("MINOR", "11")), 0)\n')

    def run_steps(self, command, cases="", changes=()):
        for program, body in (COMPLETE | dict(changes)).items():
            self.replace(program, body)
        record = 'echo "$1" >>ran; [ "$1" != setup ] || cat "$PLAN"/{filter,install} >plan'
        self.replace("scripts/testing/test-step", f"{record}; case $1 in {cases} esac")
        (self.root / "ran").write_text("")
        result = self.run_script("bash", "-c", command)
        return result, set((self.root / "ran").read_text().split())

    def test_ci_and_the_search_share_all_steps(self):
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        shutil.copy(ROOT / "Makefile", self.root)
        result, gate = self.run_steps("unset STEPS; .ci/run")
        self.assertEqual(result.returncode, 0, result)
        _, search = self.run_steps("make search")
        # `build` includes `xtask`.
        listed = set(self.run_script(STEPS, "--list").stdout.split()) - {"xtask"}
        self.assertEqual(gate | search, listed)
        self.assertEqual(gate & search, {"setup", "build", "build-tools"})

    def test_selected_steps_use_current_programs(self):
        self.assertEqual(self.run_steps(f"{STEPS} tidy")[1], {"setup", "xtask", "tidy"})
        self.assertIn("build", self.run_steps(f"{STEPS} demo")[1])

    def test_only_the_steps_that_run_a_tool_build_the_tools(self):
        for steps, is_built in (("--tests", False), ("sim", True), ("crash/partition", True)):
            self.assertEqual("build-tools" in self.run_steps(f"{STEPS} {steps}")[1], is_built)

    def test_failed_build_ends_the_run(self):
        result, ran = self.run_steps(STEPS, "build) false ;;")
        self.assertEqual((result.returncode, ran), (1, {"setup", "build"}))

    def test_failed_and_killed_steps_fail_the_run(self):
        timed = {"scripts/testing/timed": f'exec {ROOT}/scripts/testing/timed "$@"'}
        cases = "real-time | tests) false ;; demo) kill -KILL $PPID ;;"
        result, _ = self.run_steps(STEPS, cases, timed)
        self.assertEqual(result.returncode, 1)
        for step in ("real-time", "tests", "demo"):
            self.assertIn(f" {step}", result.stdout.splitlines()[-1])

    def test_failure_beside_the_other_steps_fails_the_run(self):
        cases = "docs) until grep -qx demo ran; do sleep 0.1; done; false ;;"
        result, _ = self.run_steps(f"{STEPS} --static demo", cases)
        self.assertEqual(result.returncode, 1)
        self.assertIn("FAILED: docs.", result.stdout)

    def test_what_cannot_run_is_listed_last_unless_it_is_required(self):
        for program, body, left_out, cause in [
            ("id", "echo 1000", "mounted", "not root"),
            ("scripts/build/check-fuse", "echo no FUSE >&2; false", "demo", "no FUSE"),
            ("readlink", "echo 'user:[4026532000]'", "mounted", "user namespace"),
            ("unshare", "false", "crash/power-cut", "namespaces"),
            ("losetup", "false", "tests with loop devices", "no loop devices"),
            ("git", "false", "tidy", "not a git checkout"),
        ]:
            with self.subTest(program):
                command, changes = f"{STEPS} --static --tests", {program: body}
                result, ran = self.run_steps(command, changes=changes)
                self.assertEqual((result.returncode, ran & {"tests", left_out}), (0, {"tests"}))
                end = result.stdout.split("== summary")[1]
                self.assertRegex(end, f"NOT RUN: .*{left_out}.*\n.*{cause}")
                result, ran = self.run_steps(f"REQUIRE_ALL=1 {command}", changes=changes)
                self.assertEqual((result.returncode, ran), (1, set()))

    def test_old_python_costs_no_step_of_make_test(self):
        self.assertEqual(self.run_steps(f"MINOR=9 {STEPS}")[1], self.run_steps(STEPS)[1])
        result, _ = self.run_steps(f"MINOR=9 {STEPS} --static")
        self.assertRegex(result.stdout, "NOT RUN: lint\n.*older than 3.11")

    def test_bad_settings_are_named_before_any_step(self):
        for setting in ("JOBS=abc", "JOBS=0", "RUNS=0", "RUNS=-1", "STALL=-1", "STALL=0.0"):
            with self.subTest(setting):
                result, ran = self.run_steps(f"{setting} {STEPS} --stalls repeat")
                self.assertEqual((result.returncode, ran), (2, set()))
                self.assertIn(setting.split("=")[0], result.stderr)

    def test_run_that_ends_early_says_so(self):
        result, _ = self.run_steps(STEPS, changes={"scripts/build/source-times": "false"})
        self.assertEqual(result.returncode, 1)
        self.assertRegex(result.stdout.splitlines()[-1], "^NOT STARTED.* mounted ")

    def test_failure_of_any_repetition_fails_the_step(self):
        (self.root / "filter").write_text("all()")
        fail_once = 'echo >>runs; [ "$(wc -l <runs)" != "$FAILING" ]'
        self.replace("cargo", f'[ "$2" != list ] || exec echo a; {fail_once}')
        for step in ("repeat", "races"):
            for failing in range(1, 5):
                command = f"rm -f runs; PLAN=. JOBS=1 T=a RUNS=3 FAILING={failing} $0 {step}"
                result = self.run_script("bash", "-c", command, "scripts/testing/test-step")
                self.assertEqual(result.returncode == 0, failing > 3, (step, failing))

    def test_failed_step_leaves_no_daemon(self):
        # The output ends only when the daemon has ended.
        daemon = "setsid --fork sh -c 'sleep 60; echo alive'; false"
        result = self.run_script("scripts/testing/timed", "results", "step", "sh", "-c", daemon)
        self.assertEqual(result.returncode, 1)
        self.assertNotIn("alive", result.stdout)

    def test_named_step_must_run(self):
        result, ran = self.run_steps(f"{STEPS} tidy", changes={"git": "false"})
        self.assertEqual((result.returncode, ran), (1, set()))

    def test_unreachable_registries_cost_only_their_tests(self):
        result, ran = self.run_steps(f"OFFLINE=1 {STEPS}")
        self.assertEqual((result.returncode, "mounted" in ran), (0, True))
        self.assertRegex((self.root / "plan").read_text(), "^not .*mrjob")
        result, ran = self.run_steps(f"{STEPS} --long", changes={"cargo": '[ "$1" != info ]'})
        self.assertEqual((result.returncode, ran & {"sim", "oracles"}), (0, {"sim"}))
        result, ran = self.run_steps(STEPS, changes={"apt-get": "false"})
        self.assertEqual((result.returncode, ran & {"tests", "mounted"}), (0, {"tests"}))

    def test_step_installs_only_its_own_tools(self):
        for steps, is_installed in (("--tests", False), ("browser", True)):
            self.run_steps(f"{STEPS} {steps}")
            self.assertEqual("chromium" in (self.root / "plan").read_text(), is_installed)

    def test_stalls_spare_the_short_timers(self):
        spared = self.run_steps(STEPS)[1] - self.run_steps(f"{STEPS} --stalls")[1]
        self.assertEqual(spared, {"real-time", "crash/power-cut"})

    def test_every_kernel_in_the_name_of_a_test_is_checked(self):
        files = [*ROOT.glob("cli/tests/mounted/**/*.rs"), *ROOT.glob("frontends/*/tests/*.rs")]
        sources = "".join(file.read_text() for file in files)
        named = set(re.findall(r"fn \w*(linux_\d+_\d+_)", sources))
        self.run_steps(f"setarch --uname-2.6 {STEPS}")
        self.assertEqual(set(re.findall(r"linux_\w+", (self.root / "plan").read_text())), named)
