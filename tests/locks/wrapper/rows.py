"""The scripts of table.py, and what each one gives. A result has the lines of the file `log`, and the processes that still run."""

import fcntl
import os
import signal
import struct
import termios
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

BARE, FLOCK, FLOCK_F, HOLD, COMMAND = "bare", "flock", "flock -F", "hold", "hold --signals command"
WITH, WITHOUT = (True,), (False,)


@dataclass
class Row:
    name: str
    caller: str
    job: str
    usual: str
    # Other results, for a way, or for a way and whether there is a terminal.
    others: dict = field(default_factory=dict)
    act: Callable = lambda run: None
    manual: tuple = ()
    terminals: tuple = WITH + WITHOUT
    ways: tuple = (BARE, FLOCK, HOLD)

    def result(self, way, has_terminal):
        text = self.others.get((way, has_terminal), self.others.get(way, self.usual))
        return sorted(filter(None, text.split(", ")))


CODE = 'echo "code $?" >> log'
# As an interactive shell or a supervisor does, this gives the wrapper a process group of its own.
IN_GROUP = f"set -m; {{}} & echo $! > wrapper; set +m; wait $!; {CODE}".format
SUPERVISED = IN_GROUP("$W sh job")
AFTER_TUNNEL = IN_GROUP("(sh stay tunnel & exec $W sh job)")
STAYS = "set -- script; . ./stay"
WITH_WORKER = f"env --default-signal sh stay worker & {STAYS}"
UNTIL = "until [ -s {} ]; do sleep 0.05; done".format

WAITS_FOR_ALL = "`hold` ends only when the whole job has ended"
TO_EACH_PROCESS = "to each process of the job, once"
TO_COMMAND = "the command alone gets the signal"
DIES_WITH_HOLD = "the job dies with it"
OWN_GROUP = "the job has a process group of its own"

FILES = [
    Row("redirections", f"$W sh job < in >> log 2>> log; {CODE}", "cat; echo error >&2; exit 3", "input, error, code 3"),
    Row("a pipeline", f"cat in | $W sh job | cat >> log; {CODE}", "cat", "input, code 0"),
    Row("a reader that leaves", 'set -o pipefail; $W yes | head -1 >> log; echo "code $?" >> log', "", "y, code 141"),
    Row("further descriptors", f"$W sh job 5>> log 6< in; {CODE}", "cat <&6 >&5", "input, code 0"),
    Row("no descriptor of the wrapper", "$W ls /proc/self/fd >> log", "", "0, 1, 2, 3", {FLOCK: "0, 1, 2, 3, 4"}),
    Row(
        "a closed input",
        "$W sh job <&- >> log",
        '(readlink /proc/$$/fd/0 || echo closed) > file; sed "s|.*/||" file',
        "closed",
        {FLOCK: "lock", HOLD: "null"},
        manual=("A closed standard input or output becomes `/dev/null`",),
    ),
    Row(
        "arguments, variables and limits",
        "umask 27; ulimit -Sn 99; NAME='a b' $W sh job '' '*' --try >> log",
        'printf "<%s>\\n" "$@" "$NAME" "$(umask)" "$(ulimit -Sn)"',
        "<>, <*>, <--try>, <a b>, <0027>, <99>",
    ),
    Row("a script without a first line", f"chmod +x job; $W ./job; {CODE}", "exit 4", "code 4"),
    Row("a program that is missing", f"$W ./missing; {CODE}", "", "code 127", {FLOCK: "code 69"}),
]


def stop_script(run):
    run.wait_for("tunnel", "script")
    run.send(signal.SIGTERM)


CHILDREN = [
    Row("inherited: a process substitution", f"$W sh job > >(tee -a log); {CODE}", "echo output", "output, code 0"),
    Row("inherited: a tunnel", AFTER_TUNNEL, UNTIL("tunnel.pid"), "tunnel runs, code 0"),
    Row(
        "inherited: a child leaves an orphan while the job runs",
        IN_GROUP(f"( ({UNTIL('began')}; (sh stay orphan &); echo > left) & exec $W sh job)"),
        f"echo > began; {UNTIL('left')}",
        "orphan runs, code 0",
    ),
    Row(
        "inherited: a program that is missing",
        IN_GROUP("(sh stay tunnel & exec $W ./missing)"),
        "",
        "tunnel runs, code 127",
        {FLOCK: "tunnel runs, code 69"},
    ),
    Row(
        "inherited: a signal spares the tunnel",
        AFTER_TUNNEL,
        STAYS,
        "tunnel runs, code 143",
        {FLOCK: "tunnel runs, script runs, code 143"},
        stop_script,
    ),
    Row(
        "inherited: the job leaves a worker",
        AFTER_TUNNEL,
        "sh stay worker &",
        "tunnel runs, worker runs, code 0",
        {HOLD: "tunnel runs, worker runs"},
        manual=(WAITS_FOR_ALL,),
    ),
    Row("inherited: the job leaves a daemon", AFTER_TUNNEL, "setsid sh stay daemon & exit 3", "tunnel runs, daemon runs, code 3"),
    Row("the job leaves a worker", SUPERVISED, "sh stay worker &", "worker runs, code 0", {HOLD: "worker runs"}, manual=(WAITS_FOR_ALL,)),
    Row("the job leaves a daemon", SUPERVISED, "setsid sh stay daemon & exit 3", "daemon runs, code 3"),
]


def send(number, to_group, run):
    run.wait_for("script", "worker")
    if run.is_hold and run.has_terminal:
        # `hold` starts it just after the job.
        run.child_named("cat")
    run.send(number, to_group)


def kill_after_look(to_group, run):
    run.wait_for("script", "worker")
    run.let_hold_look()
    run.send(signal.SIGKILL, to_group)


def send_while_wrapper_sleeps(run):
    """A shell would take two quick signals for one."""
    run.wait_for("script")
    run.let_hold_look()
    if run.is_hold:
        run.send(signal.SIGSTOP)
    run.send(signal.SIGUSR1, to_group=True)
    if run.has_terminal:
        run.wait_for_log("script trap")
    run.send(signal.SIGCONT)
    run.wait_until_taken()
    run.wait_for_log("script trap")
    run.wait_for("script")
    run.send(signal.SIGUSR1)


def send_after_stray_signal(run):
    """As `killall cat` would, this hits the idle process of `hold`."""
    run.wait_for("script")
    if run.is_hold:
        witness = run.child_named("cat")
        os.kill(witness, signal.SIGTERM)
        run.child_named("cat", but=witness)
        # `hold` forgets the stray signal just after it has started the new process.
        run.wait_until_taken()
    run.send(signal.SIGTERM)


GROUPS = [
    Row("KILL to the group", SUPERVISED, WITH_WORKER, "code 137", act=partial(send, signal.SIGKILL, True)),
    Row("KILL to the group, after a tunnel", AFTER_TUNNEL, WITH_WORKER, "code 137", act=partial(send, signal.SIGKILL, True)),
    Row(
        "KILL to the group, with a worker in another group",
        SUPERVISED,
        "timeout 600 sh stay worker & set -- script; . ./stay",
        "worker runs, code 137",
        {HOLD: "code 137"},
        partial(kill_after_look, True),
        (DIES_WITH_HOLD,),
    ),
    Row(
        "KILL to the group, with a worker in another session",
        SUPERVISED,
        f"setsid sh stay worker & {STAYS}",
        "worker runs, code 137",
        {HOLD: "code 137"},
        partial(kill_after_look, True),
        (DIES_WITH_HOLD,),
    ),
    Row(
        "KILL to the process",
        SUPERVISED,
        WITH_WORKER,
        "worker runs, code 137",
        {FLOCK: "script runs, worker runs, code 137", HOLD: "code 137"},
        partial(kill_after_look, False),
        (DIES_WITH_HOLD,),
    ),
    Row(
        "KILL to the process spares its caller",
        "$W sh job & echo $! > wrapper; wait $!; set -- caller; . ./stay",
        WITH_WORKER,
        "caller runs, worker runs",
        {FLOCK: "caller runs, script runs, worker runs", HOLD: "caller runs"},
        partial(kill_after_look, False),
        (DIES_WITH_HOLD,),
    ),
    Row(
        "STOP to the group",
        SUPERVISED,
        WITH_WORKER,
        "script is stopped, worker is stopped",
        {(HOLD, False): "script runs, worker runs"},
        partial(send, signal.SIGSTOP, True),
        (OWN_GROUP,),
    ),
    Row(
        "the job signals its own group",
        AFTER_TUNNEL,
        f"{UNTIL('tunnel.pid')}; kill 0",
        "code 143",
        {(HOLD, False): "tunnel runs, code 143"},
        manual=(OWN_GROUP,),
    ),
    Row(
        "a signal to the group comes once, and so does the next one to the process",
        SUPERVISED,
        "trap 'echo script trap >> log' USR1; set -- script; . ./stay",
        "script trap, script trap, script runs",
        act=send_while_wrapper_sleeps,
        ways=(BARE, FLOCK_F, HOLD, COMMAND),
    ),
    Row(
        "the manual's tee outlives TERM",
        IN_GROUP("$W bash job"),
        f"exec > >(trap '' TERM INT; echo $BASHPID > worker.pid; tee -a log); trap 'sleep 0.2; echo cleaned' EXIT; {STAYS}",
        "cleaned, code 143",
        act=partial(send, signal.SIGTERM, False),
        ways=(BARE, HOLD),
    ),
    Row(
        "a signal to another process swallows no later one",
        SUPERVISED,
        STAYS,
        "code 143",
        act=send_after_stray_signal,
        terminals=WITH,
        ways=(BARE, HOLD),
    ),
]


def signal_row(number, to_group, has_traps):
    trap = f"trap 'echo $1 trap >> log' {number:d}; " * has_traps
    job = f"echo \"{trap.replace('$1', 'worker')}. ./stay\" > work; env --default-signal sh work worker & set -- script; {trap}. ./stay"
    ends = number != signal.SIGWINCH

    def result(*reached, code=False):
        lines = [f"{name} trap" for name in reached if has_traps]
        lines += [f"{name} runs" for name in ["script", "worker"] if name not in reached or has_traps or not ends]
        return ", ".join(lines + [f"code {128 + number}"] * code)

    dies = ends and not has_traps
    both = result("script", "worker", code=dies)
    rest_gets_it = dies and number in [signal.SIGTERM, signal.SIGINT]
    others = {
        FLOCK: result("script", "worker", code=ends) if to_group else result(code=ends),
        HOLD: both,
        COMMAND: both if rest_gets_it else result("script"),
    }
    if to_group:
        others[COMMAND, True] = both
    name = f"signal {signal.Signals(number).name} to the {'group' if to_group else 'process'}, {'with' if has_traps else 'without'} traps"
    usual = both if to_group else result("script", code=dies)
    manual = (TO_EACH_PROCESS, TO_COMMAND, WAITS_FOR_ALL)
    return Row(name, SUPERVISED, job, usual, others, partial(send, number, to_group), manual, ways=(BARE, FLOCK, FLOCK_F, HOLD, COMMAND))


# Other rows have KILL and the signals that stop. `hold` takes CHLD and URG for its own.
NOT_SENT = {"SIGKILL", "SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGCONT", "SIGCHLD", "SIGURG"}
NUMBERS = [signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE, signal.SIGWINCH]
if os.environ.get("FENCEGATE_LONG") == "1":
    NUMBERS = [number for number in signal.Signals if number.name not in NOT_SENT]
SIGNALS = [signal_row(number, to_group, has_traps) for number in NUMBERS for to_group in [False, True] for has_traps in [False, True]]


def interrupt(run):
    run.wait_for("script", "caller")
    if run.has_terminal:
        run.type("\x03")
    else:
        os.killpg(run.caller.pid, signal.SIGINT)


def send_ignored(run):
    for number in [signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGTSTP]:
        for to_group in [False, True]:
            run.wait_for("script")
            run.send(number, to_group)


def send_to_script(number, run):
    run.wait_for("script")
    run.send(number)


LIST = "env --list-signal-handling true 2>&1 | tr -d '( )0-9' >> log"
IGNORED = [
    Row(
        "ignored signals",
        f"env --ignore-signal=HUP,INT,QUIT,USR1,PIPE,TERM,TTOU,XFSZ $W {LIST}",
        "",
        ", ".join(f"{name}:IGNORE" for name in ["HUP", "INT", "QUIT", "USR", "PIPE", "TERM", "TTOU", "XFSZ"]),
    ),
    Row("no ignored signal", f"$W {LIST}; {CODE}", "", "code 0"),
    Row("blocked signals", f"env --block-signal=ALRM $W {LIST}", "", "ALRM:BLOCK"),
    Row("ignored CHLD", f"env --ignore-signal=CHLD $W {LIST}; {CODE}", "", "code 0", {BARE: "CHLD:IGNORE, code 0"}),
    Row("ignored signals change nothing", IN_GROUP("env --ignore-signal $W sh job"), STAYS, "script runs", act=send_ignored),
    Row(
        "nohup in a script, and Ctrl-C",
        "trap 'echo interrupted >> log' INT; nohup $W sh job >&- & set -- caller; . ./stay",
        STAYS,
        "interrupted, caller runs, script runs",
        act=interrupt,
    ),
    Row(
        "nohup, and a server that sets its own handler",
        IN_GROUP("nohup $W env --default-signal sh job"),
        "trap 'echo reloaded >> log' HUP; set -- script; . ./stay",
        "reloaded, script runs",
        {FLOCK: "script runs", HOLD: "script runs"},
        partial(send_to_script, signal.SIGHUP),
        ways=(BARE, FLOCK, FLOCK_F, HOLD, COMMAND),
    ),
    Row(
        "a job in a script's background that sets its own handler",
        "$W env --default-signal sh job & echo $! > wrapper; wait $!; " + CODE,
        "trap 'exit 9' INT; set -- script; . ./stay",
        "code 9",
        {FLOCK: "script runs"},
        partial(send_to_script, signal.SIGINT),
    ),
]


def answer(prompt, keys, run):
    run.wait_for_screen(prompt)
    run.type(keys)


def press(keys, run):
    run.wait_for("script", "worker")
    run.type(keys)


def interrupt_paused_wrapper(run):
    """When `hold` goes on, its timer is due. So it sees the end of its job before it has read the signal."""
    run.wait_for("script", "worker")
    run.let_hold_look()
    run.send(signal.SIGSTOP)
    run.wait_for_state(run.id_in("wrapper"), "T")
    run.type("\x03")
    run.wait_for_state(run.id_in("script.pid"), "ZX")
    time.sleep(1)
    run.send(signal.SIGCONT)


def stop_and_go_on(run):
    press("\x1a", run)
    run.wait_for_log("code 148")
    run.type("go\n")


def interrupt_known_worker(run):
    run.wait_for("script", "worker")
    run.let_hold_look()
    run.type("\x03")


def hang_up(run):
    run.wait_for("script", "worker")
    run.hang_up()


def resize(run):
    run.wait_for("script")
    fcntl.ioctl(run.keyboard, termios.TIOCSWINSZ, struct.pack("4H", 30, 90, 0, 0))


ASK = 'printf "word? " > /dev/tty; read -r word < /dev/tty; echo "$word" >> log'
# It asks before it connects, and then finds no server.
PSQL = '$W psql -W -h "$PWD" < in'
IN_FOREGROUND = f"set -m; $W sh job < in; {CODE}"
AT_TERMINAL = [
    Row("reading the terminal", f"$W head -1 >> log; {CODE}", "", "typed, code 0", act=lambda run: run.type("typed\n")),
    Row("psql -W with a file", f"set -m; {PSQL}; {CODE}", "", "code 2", act=partial(answer, "Password", "secret\n")),
    Row("a prompt in a pipeline", f"cat in | $W sh job | cat; {CODE}", ASK, "typed, code 0", act=partial(answer, "word?", "typed\n")),
    Row(
        "a prompt in the background, and fg",
        f"set -m; $W sh job < in & wait $!; echo stopped >> log; fg; {CODE}",
        ASK,
        "stopped, typed, code 0",
        act=partial(answer, "word?", "typed\n"),
    ),
    Row(
        "Ctrl-C ends the script that has called",
        "echo $$ > caller.pid; $W sh job < in; echo went on >> log",
        WITH_WORKER,
        "",
        act=partial(press, "\x03"),
        ways=(BARE, FLOCK, HOLD, COMMAND),
    ),
    Row(
        "Ctrl-C ends the script that has called, also if the job ends first",
        "echo $$ > caller.pid; $W sh -c 'echo $PPID > wrapper; . ./job' < in; echo went on >> log",
        WITH_WORKER,
        "",
        act=interrupt_paused_wrapper,
        ways=(FLOCK, HOLD, COMMAND),
    ),
    Row(
        "Ctrl-C ends the parent of a worker in another session, as with su -c",
        "$W sh -c 'echo $PPID > wrapper; . ./job'",
        f"env --default-signal setsid sh stay worker & {STAYS}",
        "worker runs",
        {HOLD: ""},
        interrupt_known_worker,
        (TO_EACH_PROCESS,),
    ),
    Row(
        "Ctrl-C reaches a worker in another session, also if its parent ends first",
        "trap : INT; $W sh -c 'echo $PPID > wrapper; . ./job'; set -- caller; . ./stay",
        f"env --default-signal setsid sh stay worker & {STAYS}",
        "caller runs, worker runs",
        {HOLD: "caller runs"},
        interrupt_paused_wrapper,
        (TO_EACH_PROCESS,),
        ways=(FLOCK, HOLD),
    ),
    Row("Ctrl-Z", IN_FOREGROUND, WITH_WORKER, "code 148, script is stopped, worker is stopped", act=partial(press, "\x1a")),
    Row("Ctrl-Z, and fg", f"{IN_FOREGROUND}; read -r _; fg", WITH_WORKER, "code 148, script runs, worker runs", act=stop_and_go_on),
    Row("the terminal closes", "$W sh job < in; :", WITH_WORKER, "", act=hang_up),
    Row("the window grows", "$W sh job < in", "trap 'echo grown >> log' WINCH; set -- script; . ./stay", "grown, script runs", act=resize),
]
for row in AT_TERMINAL:
    row.terminals = WITH

ROWS = [*FILES, *CHILDREN, *GROUPS, *SIGNALS, *IGNORED, *AT_TERMINAL]
