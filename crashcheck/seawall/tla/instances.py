"""The finite instances of the modules, and the planted design bugs, as tables.

I own which constants make a module small enough, and which invariants a bug must break. I call nothing.
"""

import dataclasses

LOG_INVARIANTS = "P5 P6 P2 P3 P10 P16 P12 P14Mark P15 P14 P5Rot P15Rot P4 P1 P11"

SNAPSHOT_INVARIANTS = "P6 P7 P8 P9 P11 P12 P1"

GAP_INVARIANTS = "P3Gap P5Gap P6Gap P13Gap P31Gap P44Gap"


@dataclasses.dataclass(frozen=True)
class Instance:
    """A module with the constants that make it finite."""

    name: str
    module: str
    invariants: str
    constants: dict
    specification: str = "Spec"

    def config(self):
        """The text of TLC's configuration."""
        lines = [f"SPECIFICATION {self.specification}", "CONSTANTS"]
        for name, value in self.constants.items():
            defined = value[0].isalpha() and value not in ("TRUE", "FALSE")
            lines.append(f"  {name} {'<-' if defined else '='} {value}")
        return "\n".join([*lines, "INVARIANTS", f"  {self.invariants}", ""])


@dataclasses.dataclass(frozen=True)
class Bug:
    """A planted bug: the law that it breaks, the invariants that may catch it, and where it shows."""

    name: str
    law: str
    text: str
    caught_by: str
    instance: Instance


def log(name, menu, length, **changed):
    """An instance of the log over the streams of a menu."""
    constants = {
        "Files": "{1, 2, 3, 4}",
        "Slots": "2",
        "MaxFlights": "2",
        "MaxPos": str(length),
        "Menu": menu,
        "MaxCrashes": "1",
        "MaxErrors": "0",
        "MaxRots": "0",
        "Live": "LiveInFold",
        "AnyTime": "FALSE",
        "Merges": "FALSE",
        "Bug": '"none"',
    }
    return Instance(name, "LogInstances", LOG_INVARIANTS, {**constants, **changed})


def mirror(name, outs=1, stops=1, bug="none", invariants="P12 P32 P32Each P33 P33Stale"):
    """An instance of the mirror. Each open is in any of the three modes."""
    constants = {"MaxWrites": "2", "MaxOuts": str(outs), "MaxStops": str(stops), "Bug": f'"{bug}"'}
    return Instance(name, "SeawallMirror", invariants, constants)


def snapshot(name, ops, records, snapshots, **changed):
    """An instance of the snapshots."""
    constants = {
        "MaxRecs": str(records),
        "MaxSnaps": str(snapshots),
        "MaxInodes": str(3 * snapshots),
        "MaxCrashes": "1",
        "MaxErrors": "0",
        "Ops": ops,
        "Bug": '"none"',
    }
    return Instance(name, "SeawallSnapshot", SNAPSHOT_INVARIANTS, {**constants, **changed})


def replacement(name, **changed):
    """An instance of a cluster in which stores are lost."""
    constants = {
        "Nodes": "{1, 2, 3}",
        "Candidacies": "{11, 12, 21}",
        "Fragile": "{1}",
        "MaxEntries": "3",
        "MaxLosses": "1",
        "Bug": '"none"',
    }
    return Instance(name, "SeawallReplacement", "P31Leader P31Kept", {**constants, **changed})


def repair(name: str, **changed: str) -> Instance:
    """An instance of a cluster with corrupt entries or cut writes."""
    constants = {
        "Nodes": "{1, 2, 3}",
        "Candidacies": "{11, 22}",
        "MaxEntries": "2",
        "MaxCorruptions": "1",
        "MaxCuts": "0",
        "Bug": '"none"',
    }
    return Instance(name, "SeawallRepair", "P47Leader P47Kept P47Acked", {**constants, **changed})


def stores(name: str, **changed: str) -> Instance:
    """An instance of peers that remember a member's store."""
    constants = {"Copies": "{1, 2}", "Peers": "{1, 2}", "MaxEvents": "4", "MaxFaults": "1", "Bug": '"none"'}
    return Instance(name, "SeawallStores", "P48Current P48One P48Needless", {**constants, **changed})


def witness(name: str, **changed: str) -> Instance:
    """An instance of a group whose witnesses are silent for a while."""
    constants = {
        "Nodes": "{1, 2, 3}",
        "First": "{1, 2, 3}",
        "Window": "1",
        "HasRoom": "TRUE",
        "Blanks": "{}",
        "MaxEntries": "4",
        "MaxFaults": "1",
        "Bug": '"none"',
    }
    return Instance(name, "SeawallWitness", "P48Witness P48NoSplice P48Kept P48Intact P48Away", {**constants, **changed})


def rejoin(name: str, **changed: str) -> Instance:
    """An instance of a cluster with stale nodes."""
    constants = {
        "First": "{1, 2, 3}",
        "Later": "{1, 2, 3}",
        "Candidacies": "{11, 22}",
        "Fragile": "{1, 3}",
        "MaxEntries": "2",
        "MaxLosses": "1",
        "Bug": '"none"',
    }
    return Instance(name, "SeawallRejoin", "P49Leader P49Kept", {**constants, **changed})


def gap(name, records, **changed):
    """An instance of recovery past destroyed frames."""
    constants = {"MaxRecords": str(records), "MaxIndex": "3", "MaxTerm": "3", "Scattered": "FALSE", "Bug": '"none"'}
    return Instance(name, "SeawallGap", GAP_INVARIANTS, {**constants, **changed})


def manifest(name: str, bug: str = "none") -> Instance:
    """An instance of recovery with the log manifest."""
    constants = {"MaxSegments": "3", "MaxIndex": "3", "MaxLeader": "3", "Bug": f'"{bug}"'}
    return Instance(name, "SeawallManifest", "P3Manifest P44Manifest", constants)


# What the gate goes through completely.
GATE = [
    log("log, votes, a crash in recovery", "MenuCrash", 3, MaxCrashes="2"),
    log("log, a failed sync", "MenuVotes", 3, MaxErrors="1"),
    log("log, truncation", "MenuTruncates", 4),
    log("log, compaction and recycling", "MenuCompacts", 5),
    log("log, merges", "MenuMerges", 3, Slots="1", MaxFlights="1", Merges="TRUE"),
    log("log, a media fault", "MenuVotes", 3, MaxRots="1"),
    replacement("replacement, two stores lost", MaxLosses="2", Fragile="{1, 3}"),
    replacement("replacement, three terms", Candidacies="{12, 21, 32}"),
    mirror("mirror, sides go and come back"),
    snapshot("snapshots, published and compacted", '{"S", "C", "P"}', 3, 2),
    snapshot("snapshots, installed", '{"I", "E", "P"}', 2, 1),
    snapshot("snapshots, a crash in open", '{"S", "P"}', 2, 1, MaxCrashes="3"),
    snapshot("snapshots, a failed sync", '{"S", "I"}', 2, 2, MaxErrors="1"),
    gap("gaps, scattered", 4, Scattered="TRUE"),
    repair("repair, two corrupt entries", MaxCorruptions="2"),
    repair("repair, a cut write", Candidacies="{11, 12, 23}", MaxCorruptions="0", MaxCuts="1"),
    repair("repair, a corrupt entry and a cut write", MaxCuts="1"),
    stores("stale stores, two peers"),
    witness("witnesses, a reverted majority", MaxEntries="3", MaxFaults="2"),
    witness("witnesses, a group that grows", First="{1}"),
    witness("witnesses, a sole voter that takes no write", First="{1}", Blanks="{3}"),
    witness("witnesses, a sole voter and a long absence", First="{1}", MaxEntries="5"),
    witness("witnesses, no room for old terms", HasRoom="FALSE", MaxEntries="5"),
    rejoin("stale nodes, a voter is added", First="{1, 2}", Candidacies="{11, 23, 32}", Fragile="{1, 2, 3}"),
    rejoin("stale nodes, a voter is removed", Later="{1, 3}"),
    rejoin("stale nodes, two of three", MaxLosses="2", MaxEntries="1", Candidacies="{11, 12, 22}"),
]
# Checked whatever --every is, because a sample of GATE would leave out the module.
ALWAYS = [gap("gaps, one run", 5), manifest("manifest, missing and foreign segments")]
# What a release goes through besides.
FULL = [
    log("log, merges and a crash in recovery", "MenuMerges", 3, Slots="1", MaxCrashes="2", Merges="TRUE"),
    log("log, all of it", "MenuFull", 3, MaxCrashes="2", MaxErrors="1", MaxRots="1"),
    replacement("replacement of one in five", Nodes="{1, 2, 3, 4, 5}", Candidacies="{12, 23, 24}", MaxEntries="2"),
    mirror("mirror, all of it", outs=2, stops=2),
    snapshot("snapshots, all of it", '{"S", "I", "X", "E", "C", "P"}', 3, 2, MaxErrors="1", MaxCrashes="2"),
    gap("gaps, scattered in a longer log", 6, Scattered="TRUE"),
    repair("repair, three terms", Candidacies="{11, 22, 31}", MaxEntries="3"),
    repair("repair, four nodes", Nodes="{1, 2, 3, 4}"),
    stores("stale stores, three peers", Peers="{1, 2, 3}", MaxEvents="5"),
    rejoin("stale nodes, three terms", Candidacies="{12, 21, 32}", Fragile="{3}"),
]


# The log without bounds, for what the simulator recorded. P3, P5 and P6 need the meaning of records, which
# a trace does not carry.
TRACES = dataclasses.replace(
    log("traces", "{}", 1_000, Files="TraceFiles", Slots="1000", MaxFlights="3", MaxCrashes="1000",
        Live="TraceLive", AnyTime="TRUE"),
    module="SeawallTrace", invariants="P1 P2 P4 P10 P12 P14Mark P15 P16", specification="TSpec")


def log_bug(name, law, caught_by, text, menu="MenuEntries", length=3, **changed):
    """A planted bug of the log and the least instance that shows it."""
    whole = log(name, menu, length, Bug=f'"{name}"', **changed)
    return Bug(name, law, text, caught_by, dataclasses.replace(whole, invariants=caught_by))


def replacement_bug(name, text, **changed):
    """A planted bug of a replacement and the least instance that shows it."""
    instance = replacement(name, Bug=f'"{name}"', **changed)
    return Bug(name, "P31", text, instance.invariants, instance)


def repair_bug(name: str, text: str, **changed: str) -> Bug:
    """An injected bug of a repair from peers."""
    instance = repair(name, Bug=f'"{name}"', **changed)
    return Bug(name, "P47", text, instance.invariants, instance)


def stores_bug(name: str, text: str, **changed: str) -> Bug:
    """An injected bug of the peers' memory of a store."""
    instance = stores(name, Bug=f'"{name}"', **changed)
    return Bug(name, "P48", text, instance.invariants, instance)


def witness_bug(name: str, caught_by: str, text: str, **changed: str) -> Bug:
    """An injected bug of the rules by which one of two histories stops."""
    return Bug(name, "P48", text, caught_by, witness(name, Bug=f'"{name}"', **changed))


def rejoin_bug(name: str, text: str, **changed: str) -> Bug:
    """An injected bug of a stale node's catch-up."""
    instance = rejoin(name, Bug=f'"{name}"', **changed)
    return Bug(name, "P49", text, instance.invariants, instance)


def mirror_bug(name, caught_by, text):
    """A planted bug of the mirror."""
    return Bug(name, caught_by[:3], text, caught_by, mirror(name, bug=name, invariants=caught_by))


def snapshot_bug(name, law, caught_by, text, ops='{"S", "P"}', records=2, snapshots=1, **changed):
    """A planted bug of the snapshots and the least instance that shows it."""
    whole = snapshot(name, ops, records, snapshots, Bug=f'"{name}"', **changed)
    return Bug(name, law, text, caught_by, dataclasses.replace(whole, invariants=caught_by))


def gap_bug(name, caught_by, text, records=3):
    """An injected bug of recovery past destroyed frames."""
    instance = dataclasses.replace(gap(name, records, Bug=f'"{name}"'), invariants=caught_by)
    return Bug(name, caught_by.split("Gap")[0], text, caught_by, instance)


def manifest_bug(name: str, text: str) -> Bug:
    """An injected bug of recovery with the log manifest."""
    return Bug(name, "P3", text, "P3Manifest", manifest(name, name))


BUGS = [
    log_bug("AckBeforeSync", "L9", "P1", "a batch is acknowledged before its sync returns"),
    log_bug("AckOutOfOrder", "L9", "P1", "a batch is acknowledged before an earlier one", MaxErrors="1"),
    log_bug("SharedDescription", "L9", "P1", "concurrent syncs share one description", MaxErrors="1"),
    log_bug("SyncRetried", "L9", "P1", "a failed sync is retried and believed", MaxErrors="1"),
    log_bug("NotPoisoned", "P16", "P16", "the handle goes on after a failed sync", MaxErrors="1"),
    log_bug("MarkIsMaximum", "P14", "P12", "the mark is the maximum of returned syncs",
            Slots="3", MaxFlights="3", MaxErrors="1"),
    log_bug("LaterFrameProves", "L6", "P12", "a later valid frame proves the ones before it"),
    log_bug("OverwriteInPlace", "L1", "P1", "an entry goes where a truncated one stood",
            menu="MenuOverwrites", Slots="4"),
    log_bug("SealedBeforeData", "L2", "P1", "the end of a segment is durable before what it keeps"),
    log_bug("TruncateAckedEarly", "P3", "P3", "a truncation is acknowledged before it is durable",
            menu="MenuOverwrites", Slots="4"),
    log_bug("NameNotSynced", "L11", "P1", "a segment is written before its name is durable"),
    log_bug("HeadNotSynced", "L10", "P1", "a batch follows a checkpoint that is not durable"),
    log_bug("HighWaterTooEarly", "P12", "P12", "the high-water file names a segment that is not durable"),
    log_bug("IdleMarkTooEarly", "P14", "P12", "the high-water file marks what is still in flight"),
    log_bug("RecycledBeforeDurable", "L10", "P2",
            "a segment is recycled before what emptied it is durable", menu="MenuCompacts", length=5),
    log_bug("RecycledBeforeCarry", "L10", "P1",
            "a segment is recycled before the carried state is durable", menu="MenuControl", MaxCrashes="2"),
    log_bug("MergedBeforeDurable", "L10", "P2", "a merge leaves an entry out before what dropped it is durable",
            menu="MenuMerges", Merges="TRUE"),
    log_bug("MergeNotSynced", "L10", "P2", "a merged segment takes its name before it is synced", Merges="TRUE"),
    log_bug("MergeNameNotSynced", "L10", "P2", "sources go before the merged segment's name is durable",
            Slots="1", Merges="TRUE"),
    log_bug("CarryForgetsVote", "L10", "P5", "the carried state has no vote", menu="MenuVotes"),
    log_bug("CarryForgetsCommit", "L10", "P6", "the carried state has no commit index", menu="MenuCommits"),
    log_bug("OneVoteCopy", "L4", "P5Rot", "a vote is written once", menu="MenuVotes", MaxRots="1"),
    log_bug("SyncedNotRewritten", "L3", "P10",
            "recovery syncs what stands above the mark and does not write it again",
            MaxErrors="1", MaxCrashes="2"),
    log_bug("CutNotSynced", "L3", "P10", "recovery does not sync what it wrote", MaxCrashes="2"),
    log_bug("ResealedBeforeCarry", "L3", "P1",
            "a segment is cut before what stood above the cut is durable elsewhere", MaxCrashes="2"),
    log_bug("RecoveredToIgnored", "P11", "P11",
            "the output of an interrupted recovery is taken for whole", MaxCrashes="2"),
    log_bug("InterruptedStartIsDamage", "P12", "P12", "a start that a crash cut short is called damage"),
    log_bug("TornCalledCorrupt", "L5", "P12", "a torn tail is called damage"),
    log_bug("RotTakenForTorn", "P14", "P14", "damage below a mark is cut like a torn tail",
            Slots="3", MaxRots="1"),
    log_bug("MaybeAckedUnsaid", "P15", "P15", "the report does not say what may have been acknowledged"),
    log_bug("BatchSplit", "P2", "P2", "a batch is written as two frames", menu="MenuVotes"),
    log_bug("StaleFramePasses", "L11", "P4", "nothing tells an old frame from a new one",
            menu="MenuCompacts", length=6),
    replacement_bug("RecoveringVotes", "a replacement votes before it has caught up"),
    replacement_bug("RecoveringAppends", "a replacement acknowledges entries before it has caught up", MaxEntries="1"),
    replacement_bug("AnyEntryRejoins", "an entry from before the loss proves that a replacement has caught up"),
    replacement_bug("TokenNotCommitted", "a leader's word for the token is taken, without a quorum"),
    replacement_bug("TermForgotten", "a replacement takes the log, and not the term of its token"),
    replacement_bug("TokenOfNode", "two replacements of one node have the same tokens", MaxLosses="2", Candidacies="{12, 21}"),
    replacement_bug("OneToken", "the first token is enough, though a deposed leader may have written it",
                    Candidacies="{12, 21, 32}", MaxEntries="2"),
    mirror_bug("MirrorSyncsOneSide", "P32Each", "the mode that waits for both sides waits for the first"),
    mirror_bug("MirrorOutUnsaid", "P32Each", "a side acknowledges alone before it says so on its disk"),
    mirror_bug("MirrorAloneTooEarly", "P32", "a side says that it is alone before it has caught up"),
    mirror_bug("MirrorOutAnswers", "P32", "the late answer of a side that is out counts"),
    mirror_bug("MirrorJoinsUnawaited", "P32Each", "a side is said to be in before it is waited for"),
    mirror_bug("MirrorFirstPreferred", "P32", "an open takes the first side, and not the one that is ahead"),
    mirror_bug("MirrorMissingIgnored", "P33", "an open goes on without a side because both were waited for"),
    mirror_bug("MirrorPairedOnce", "P33Stale", "an older copy of a side looks as a crash may leave it"),
    snapshot_bug("ChunksNotSynced", "P7", "P7", "a snapshot is published before its chunks are synced"),
    snapshot_bug("ManifestNotSynced", "P7", "P7", "a snapshot is published before its manifest is synced"),
    snapshot_bug("NamesNotSynced", "P7", "P7", "a snapshot is published before its names are durable"),
    snapshot_bug("StaleChunkReused", "L3", "P7", "a left-over chunk that no durable pointer covers is trusted",
                 snapshots=2, MaxCrashes="2"),
    snapshot_bug("CompactedUncovered", "P9", "P9", "a purge goes before a durable pointer that covers it"),
    snapshot_bug("PurgedBeforeDurable", "L10", "P8", "a segment is recycled before its purge is durable"),
    snapshot_bug("OldDroppedEarly", "P7", "P7", "an old snapshot goes before its successor's pointer is durable",
                 ops='{"S", "C"}', records=3, snapshots=2),
    snapshot_bug("SharedChunkDropped", "P7", "P7", "an old snapshot takes a chunk along that the new one needs",
                 ops='{"S", "C"}', records=3, snapshots=2),
    snapshot_bug("SweptBeforeRecovery", "P10", "P7", "open removes files before the pointer that frees them is durable",
                 ops='{"S", "C"}', records=3, snapshots=2, MaxCrashes="2"),
    snapshot_bug("ResetBeforePointer", "P9", "P9", "an installation resets the log before its pointer is durable",
                 ops='{"I"}'),
    snapshot_bug("SuffixKept", "P8", "P8", "an installation keeps a suffix of another term", ops='{"I", "E"}'),
    snapshot_bug("StaleInstalled", "P6", "P6", "a snapshot older than the log is installed",
                 ops='{"I", "S", "P"}', records=3, snapshots=2),
    snapshot_bug("ChunkSyncRetried", "L9", "P7", "a chunk whose sync failed is taken for synced", MaxErrors="1"),
    snapshot_bug("NamesTrustedAgain", "L9", "P7", "names are trusted after a sync of the directory failed",
                 snapshots=2, MaxErrors="1"),
    gap_bug("VoteInGapIgnored", "P5Gap", "a group continues with its old vote after a newer one was destroyed"),
    gap_bug("TruncationInGapIgnored", "P3Gap", "a truncation in a destroyed frame is not applied"),
    gap_bug("UnidentifiedGapIgnored", "P3Gap P5Gap", "unidentified records are treated as harmless"),
    gap_bug("CatchUpKeepsVote", "P5Gap", "a group that must catch up keeps its vote"),
    gap_bug("CatchUpKeepsSuffix", "P31Gap", "a group that must catch up keeps entries that may have been truncated"),
    gap_bug("CatchUpMarkedLate", "P5Gap", "the vote is cleared before the store is marked as a replacement"),
    gap_bug("CommitInGapIgnored", "P6Gap", "a commit index in a destroyed frame is not applied"),
    gap_bug("LostEntryUnreported", "P13Gap", "an entry in a destroyed frame is not reported as lost"),
    gap_bug("UncommittedNeighbour", "P31Gap", "an entry after a gap vouches for an uncommitted one of another term", 5),
    gap_bug("ReplacedVoteIsLost", "P44Gap", "a destroyed vote fails the open although a later vote survives"),
    manifest_bug("LeadersComparedByTerm", "the manifest records terms instead of leaders"),
    manifest_bug("TimelineIgnored", "a segment of an abandoned past is accepted"),
    repair_bug("LackWithoutFence", "a peer that lacks an entry may still accept it from the old leader",
               Nodes="{1, 2, 3, 4}", Candidacies="{11}", MaxEntries="1"),
    repair_bug("FenceAtEntryTerm", "a later leader that this node has acknowledged is overlooked",
               Candidacies="{11, 22, 31}", MaxEntries="3"),
    repair_bug("DamagedIsLacking", "a peer whose copy is corrupt counts as lacking the entry", MaxCorruptions="2"),
    repair_bug("OwnCopyLacks", "the node with the corrupt copy counts itself as lacking the entry"),
    repair_bug("CutLogLacks", "a peer that has cut its last write counts as lacking the entry", MaxCuts="1"),
    repair_bug("QuorumIsAsked", "a node that has cut a write asks only a quorum", MaxCorruptions="0", MaxCuts="1"),
    repair_bug("LongerLogAdopted", "logs are compared by their length", MaxCorruptions="0", MaxCuts="1", MaxEntries="3"),
    repair_bug("CutVoteRepeated", "a node votes again in the term of a vote that it has cut",
               Candidacies="{11, 12}", MaxCorruptions="0", MaxCuts="1"),
    stores_bug("PositionsOnly", "a copy that has written as much as another passes for it"),
    stores_bug("NoGenerations", "a peer that has missed a catch-up accuses the store again", Peers="{1, 2, 3}"),
    stores_bug("AnyCallIntroduces", "a request, which may be old, shows that a peer has reached this copy"),
    stores_bug("CallNotAwaited", "a copy takes part although its peers reach another"),
    stores_bug("StalenessForgotten", "a restart ends the need to catch up"),
    stores_bug("CallerRecorded", "a peer records a copy that it has not reached"),
    stores_bug("StaleRecorded", "a store that has not caught up retires the current one"),
    stores_bug("NotAnnounced", "a store that has caught up votes before its peers have recorded it"),
    witness_bug("GateForgotten", "P48Witness", "a restart lets an old copy vote again"),
    witness_bug("UnknownAdmits", "P48NoSplice", "histories that cannot be compared agree", HasRoom="FALSE", MaxEntries="5"),
    witness_bug("OnlyNewestKept", "P48Away", "a member that was merely away has no proof"),
    witness_bug("HistoriesFirst", "P48Witness P48Intact", "the mark of a peer with another history is ignored"),
    witness_bug("WritesRetracted", "P48Kept", "an old copy gives up a log that has a write", First="{1}"),
    witness_bug("OldVotersAdmitted", "P48Kept", "a sole voter catches up without a proof", First="{1}", MaxEntries="5"),
    witness_bug("HeadCount", "P48Intact", "two old copies stop their witness", MaxEntries="3", MaxFaults="2"),
    witness_bug("SilenceVouches", "P48Witness", "a node that has gone on without its witness does not yield"),
    rejoin_bug("StaleVotes", "a stale node votes"),
    rejoin_bug("TokenOnlyAppended", "a deposed leader's token is accepted", Fragile="{3}"),
    rejoin_bug("OldCommitProves", "a commit from before the loss takes the place of a token", Fragile="{3}"),
    rejoin_bug("TermNotRaised", "a node votes again in a term that it has forgotten", Candidacies="{11, 12}"),
    rejoin_bug("MajorityAnswers", "a stale node compares its log with only a majority"),
    rejoin_bug("OldVotersAsked", "a stale node overlooks a voter that was added", First="{1, 2}"),
    rejoin_bug("ChangeWithoutOldVoters", "only the new voters commit a change", First="{1, 2}"),
    rejoin_bug("StaleQuorum", "a stale majority takes the log of the rest", MaxLosses="2", MaxEntries="1"),
    rejoin_bug("MajorityBegins", "a majority of empty nodes begins a cluster"),
]
