//! Small stores in shell whose right verdicts are known by construction.

use fastrand::Rng;

/// A line of a store's script, which runs in the recorded directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Do(&'static str),
    /// A sync whose absence shows in the files alone.
    Sync(&'static str),
    /// A sync whose absence only the store's checker notices.
    SyncForAck(&'static str),
    Ack(&'static str),
}

use Line::{Ack, Do, Sync, SyncForAck};

#[derive(Debug)]
pub(super) struct Store {
    pub(super) name: &'static str,
    /// Fills the directory before the test.
    pub(super) setup: &'static str,
    pub(super) lines: &'static [Line],
    /// Runs under `sh -e`. `$D` is the directory, and `acked TEXT` tests for an acknowledgement.
    pub(super) check: &'static str,
    /// Like most real stores, this check of consistency accepts that there is no file.
    pub(super) lenient_check: Option<&'static str>,
}

const CONF: Store = Store {
    name: "",
    setup: "echo old >conf; echo old >default; mkdir stage",
    lines: &[],
    check: "if acked saved; then grep -aqx new $D/conf; else grep -aEqx 'old|new' $D/conf; fi",
    lenient_check: Some("[ ! -e $D/conf ] || grep -aEqx 'old|new' $D/conf"),
};

const ITEM: Store = Store {
    name: "",
    setup: "mkdir stage new",
    lines: &[],
    check: "if acked saved || [ -e $D/new/item ]; then grep -arqx new $D/new/item; fi",
    lenient_check: None,
};

pub(super) const LOG: Store = Store {
    name: "log",
    setup: "mkdir -p wal; : >wal/log",
    lines: &[
        Do("echo v1 >VERSION; sync VERSION ."),
        Do("echo one >>wal/log"),
        Sync("wal/log"),
        Ack("one"),
        Do("echo two >>wal/log"),
        Sync("wal/log"),
        Ack("two"),
    ],
    check: "for n in $(cat $CRASHCHECK_ACKS); do grep -q v1 $D/VERSION; grep -aqx $n $D/wal/log; done",
    lenient_check: None,
};

pub(super) const REPLACED: Store = Store {
    name: "replaced file",
    lines: &[Do("echo new >tmp"), Sync("tmp"), Do("mv tmp conf"), SyncForAck("."), Ack("saved")],
    ..CONF
};

pub(super) const STORES: &[Store] = &[
    LOG,
    REPLACED,
    Store {
        name: "replaced from a staging directory, and appended to",
        lines: &[
            Do("echo new >stage/tmp"),
            Sync("stage/tmp"),
            Do("mv stage/tmp conf"),
            SyncForAck("."),
            Ack("saved"),
            Do("echo more >>conf"),
        ],
        ..CONF
    },
    Store {
        name: "rewritten after a backup",
        lines: &[
            Do("cat conf >conf.bak"),
            Sync("conf.bak"),
            Sync("."),
            Do("echo new >conf"),
            Sync("conf"),
            Do("rm conf.bak"),
        ],
        check: "cat $D/conf* | grep -aEq 'old|new'",
        lenient_check: None,
        ..CONF
    },
    Store {
        name: "converted file",
        lines: &[Do("tr a-z A-Z <conf >conf.up"), Sync("conf.up"), Sync("."), Do("rm conf")],
        check: "cat $D/conf* | grep -aiq old",
        lenient_check: None,
        ..CONF
    },
    Store {
        name: "replaced after refreshing its backup",
        setup: "echo old >conf; echo older >conf.bak",
        lines: &[Do("cat conf >conf.bak; echo new >tmp"), Sync("tmp"), Do("mv tmp conf")],
        check: "grep -aEqx 'old|new' $D/conf",
        ..CONF
    },
    Store {
        name: "acknowledged, and then converted",
        setup: ":",
        lines: &[
            Do("echo new >log; sync log ."),
            Ack("saved"),
            Do("tr a-z A-Z <log >log.up"),
            Sync("log.up"),
            Sync("."),
            Do("rm log"),
        ],
        check: "! acked saved || cat $D/log* | grep -aiq new",
        lenient_check: None,
    },
    Store {
        name: "merged segments",
        setup: "echo one >seg1; echo two >seg2",
        lines: &[Do("cat seg1 seg2 >seg3"), Sync("seg3"), Sync("."), Do("rm seg1 seg2")],
        check: "grep -aq one $D/seg*; grep -aq two $D/seg*",
        lenient_check: None,
    },
    Store {
        name: "linked file",
        lines: &[
            Do("echo new >stage/item"),
            Sync("stage/item"),
            Do("ln stage/item new/item"),
            Do("rm stage/item"),
            SyncForAck("new"),
            Ack("saved"),
        ],
        ..ITEM
    },
    Store {
        name: "staged directory",
        lines: &[
            Do("mkdir stage/item; echo new >stage/item/a"),
            Sync("stage/item/a"),
            Sync("stage/item"),
            Do("mv stage/item new/item"),
            SyncForAck("new"),
            Ack("saved"),
        ],
        ..ITEM
    },
    Store {
        name: "truncated log",
        setup: "printf 'kept\\nundone\\n' >log",
        lines: &[Do("truncate -s 5 log"), SyncForAck("--data log"), Ack("undone")],
        check: "grep -aq kept $D/log; ! acked undone || [ $(wc -c <$D/log) = 5 ]",
        lenient_check: None,
    },
    Store {
        name: "queue",
        setup: ":",
        lines: &[
            Ack("opened"),
            Do("echo job >tmp"),
            Sync("tmp"),
            Do("mv tmp 1"),
            SyncForAck("."),
            Ack("put"),
            Ack("taken"),
            Ack("delivered"),
            Do("rm 1"),
            Ack("closed"),
        ],
        check: "! acked put || acked delivered || grep -aqx job $D/1",
        lenient_check: None,
    },
    Store {
        name: "compaction",
        setup: "printf 'a1\\na2\\nb3\\n' >db",
        lines: &[Ack("a2"), Ack("b3"), Do("tail -n 2 db >tmp"), Sync("tmp"), Do("mv tmp db")],
        check: "for pair in $(cat $CRASHCHECK_ACKS); do grep -aqx $pair $D/db; done",
        lenient_check: None,
    },
];

/// Stores that a crash can damage whichever of their syncs they make.
pub(super) const UNSAFE_STORES: &[Store] = &[
    Store {
        name: "renamed before it is written",
        lines: &[Do("exec 3>tmp"), Sync("tmp"), Do("mv tmp conf; echo new >&3"), Sync("conf"), Sync(".")],
        ..CONF
    },
    Store {
        name: "removed with its directory, and written again",
        lines: &[
            Do("cd ..; rm -r data || :; mkdir -p data; cd data; echo new >conf"),
            Sync("conf"),
            Sync("."),
        ],
        ..CONF
    },
];

/// How a store takes and releases a lock that a crash leaves behind.
pub(super) const LOCKS: [(&str, &str); 2] = [("mkdir lock", "rmdir lock"), (": >lock", "rm lock")];

/// Unsafe ways to save `conf`, which end with everything durable.
pub(super) const PASSING_FAULTS: [&str; 4] = [
    "echo new >conf; sync conf",
    "echo new >tmp; mv tmp conf; sync conf .",
    "echo new >tmp; sync tmp; rm conf; mv tmp conf; sync .",
    "echo new >tmp; sync tmp; mv tmp conf; echo durable-ack saved; sync .",
];

/// Unsafe ways to go on once `tmp` has the new contents of `conf`.
pub(super) const FAULTY_ENDINGS: [&str; 4] = [
    "mv tmp conf; echo durable-ack saved",
    "mv tmp conf; echo durable-ack saved; sync .",
    "echo durable-ack saved; mv tmp conf; sync .",
    "rm conf; mv tmp conf; sync .; echo durable-ack saved",
];

/// Steps that affect no store's safety.
const UNRELATED: &[&str] = &[
    "echo saving >>app.log",
    ": >marker",
    "mkdir -p cache",
    "mkdir work; echo 1 >work/a; mv work trash; rm -r trash",
    "echo started >>run.log; mv run.log run.log.1; : >run.log",
    "echo progress >>../outside.log",
    "echo starting durable-task 1.0",
    "echo durable acknowledgements are on",
    "echo 'for n in 1 2; do echo durable-ack $n; done'",
];

impl Store {
    /// The positions of its syncs.
    pub(super) fn syncs(&self) -> Vec<usize> {
        (0..self.lines.len()).filter(|at| matches!(self.lines[*at], Sync(_) | SyncForAck(_))).collect()
    }

    /// Its script without the `omitted` lines, and with up to two unrelated steps.
    pub(super) fn script(&self, omitted: &[usize], rng: &mut Rng) -> String {
        let text = |at: usize| match self.lines[at] {
            Do(command) => command.to_owned(),
            Sync(path) | SyncForAck(path) => format!("sync {path}"),
            Ack(text) => format!("echo durable-ack {text}"),
        };
        let mut lines: Vec<_> = (0..self.lines.len()).filter(|at| !omitted.contains(at)).map(text).collect();
        for _ in 0..rng.usize(..=2) {
            lines.insert(rng.usize(..=lines.len()), rng.choice(UNRELATED).unwrap().to_string());
        }
        // Without a checker, the script runs again on each state. These stores have no recovery.
        format!("[ -z \"$CRASHCHECK_ACKS\" ] || exit 0\ncd data\n{}\n", lines.join("\n"))
    }
}
