//! The seeds that have failed. They depend on the timing of a whole run, so find new ones when the generator changes.

use seawall_cluster::Framework::{self, Openraft09, Openraft010, RaftRs};
use seawall_cluster::{Plan, run};

use crate::assert_passed;

/// The lower seeds need a prompt scrub.
const FIRST_WITH_LATE_SCRUB: u64 = 240_000;
/// `Group::start` makes other calls to the disk, which would move the crashes of the lower seeds.
const FIRST_WITH_GROUP_START: u64 = 36_010_000;

/// Each seed, and what happens in its run.
const SEEDS: &[(Framework, u64, &str)] = &[
    (Openraft010, 21569, "a snapshot is damaged just after it was saved"),
    (Openraft010, 50182, "a snapshot is damaged just after it was saved"),
    (RaftRs, 50247, "a manifest cannot be opened during a repair"),
    (Openraft09, 202_343, "a manifest cannot be opened when the membership is read"),
    (Openraft09, 10308, "the log leaves no room for the first snapshot"),
    (RaftRs, 200_124, "the store fails between an external snapshot and its applied index"),
    (Openraft09, 200_354, "the old frames of a recycled segment look like a cut write"),
    (RaftRs, 1_101_624, "an external snapshot is beyond the end of a corrupt log"),
    (RaftRs, 906_515, "a single node gives up before the corruption of its snapshot is found"),
    (Openraft010, 700_208, "a leader that cannot apply waits for its snapshot, next to intact peers"),
    (Openraft09, 700_192, "a peer has only the first of the corrupt entries that a state machine holds"),
    (Openraft010, 600_670, "the last copy is an own snapshot beyond the end of its log"),
    (Openraft010, 1_300_187, "only the running nodes know the term of a corrupt entry"),
    (
        Openraft09,
        1_323_613,
        "a node that cannot apply waits for its snapshot, next to a peer with later damage",
    ),
    (Openraft09, 1_400_099, "damage cuts the commit index of an unsupervised leader with another id"),
    (Openraft010, 1_402_659, "a node cuts a write before it has a supervisor, and stays in doubt"),
    (Openraft010, 1_403_785, "a single node cuts the entry that added its first peer"),
    (RaftRs, 1_408_597, "a single node's durable state machine is older than its corrupt snapshot"),
    (RaftRs, 1_326_082, "all snapshots are corrupt, and one node has an older durable state machine"),
    (RaftRs, 1_430_016, "a restore drops the record that holds the state machine"),
    (RaftRs, 1_430_116, "a restore drops the configuration of an external snapshot"),
    (Openraft010, 1_431_576, "a store is restored without the application's own snapshot"),
    (Openraft010, 1_500_009, "each append that does not fit puts off the next snapshot"),
    (Openraft09, 501_077, "slow calls prolong the wait after a cut"),
    (Openraft010, 251_375, "a crashed node follows the growing log of a peer without a supervisor"),
    (Openraft010, 251_542, "only a corrupt snapshot shows that an entry is committed"),
    (Openraft09, 302_439, "`prepare` meets a lack of file descriptors"),
    (Openraft010, 301_391, "a replacement follows the growing log of a peer that has started meanwhile"),
    (RaftRs, 296_601, "a node that is catching up retains the last copy of an entry"),
    (Openraft09, 265_590, "a full leader whose store has another id resumes its term at each restart"),
    (RaftRs, 2_504_163, "an old group's member returns before the new one has recorded its history id"),
    (Openraft010, 2_600_425, "a replacement catches up in the step that introduces it"),
    (Openraft09, 2_600_568, "the supervisor's records leave no space for a vote"),
    (RaftRs, 2_801_612, "the only member with the history id is removed"),
    (RaftRs, 2_803_466, "a group that has had no leader is restored without its first state"),
    (RaftRs, 221_397, "both copies of a vote in the active segment are damaged"),
    (Openraft010, 9_300_254, "a crashed node cannot fetch the entries that its leader has counted"),
    (RaftRs, 11_004_051, "a removed node meets a peer that has yet to read its membership"),
    (RaftRs, 11_106_882, "peers that have forgotten an entry let a node truncate what it has applied"),
    (RaftRs, 11_108_976, "the last intact snapshot is in the store of an application that keeps its own"),
    (Openraft09, 11_201_075, "a kept Raft with its own snapshots waits for space"),
    (Openraft010, 20_000_691, "a member lags by ten terms before it has a supervisor"),
    (Openraft010, 20_000_719, "a kept Raft purges the end of a term before the next step"),
    (Openraft09, 21_000_767, "the peers lose their copies during a step that slow calls prolong"),
    (RaftRs, 23_001_959, "the leader of a fork crashes before its next step, and its entries are compacted"),
    (RaftRs, 25_007_747, "the only holder of a cut write has it corrupt, and then leaves for good"),
    (Openraft010, 24_003_246, "a corrupt leader commits a removal that no node can apply"),
    (RaftRs, 25_009_329, "a witness goes on with a follower that has no write of the fork"),
    (RaftRs, 25_010_679, "a wiped follower has taken writes, but not yet its new history id"),
    (RaftRs, 26_006_979, "a reverted follower has taken writes, but not yet its leader's id"),
    (RaftRs, 27_011_136, "a founder is restored without its state, and all other snapshots are corrupt"),
    (RaftRs, 31_015_320, "a declared group runs before its node learns of a second lost store"),
    (RaftRs, 31_020_816, "only a backup without its first state has some entries"),
    (RaftRs, 32_006_389, "a reverted sole voter compacts the start of its term before its first step"),
    (RaftRs, 32_017_018, "a founder loses its disk before it has met a member"),
    (RaftRs, 34_005_480, "a sole voter's first snapshot of the last copy fails"),
    (RaftRs, 34_010_449, "a follower that has waited through a fork takes the witness's log"),
    (Openraft09, 33_010_445, "the only member with the history id is removed, and added again"),
    (RaftRs, 35_020_169, "an old group's member returns before a new replica's first step since its start"),
    (Openraft010, 33_002_936, "a corrupt snapshot is repaired from a founder that has the old cluster's"),
    (RaftRs, 35_014_008, "the only intact state is in a record of an old copy"),
    (RaftRs, 35_018_951, "a member returns after 80 terms, and gets a snapshot in a dropped one"),
    (RaftRs, 36_029_658, "a replica that has met a witness of an earlier one restarts alone"),
    (
        Openraft010,
        36_105_663,
        "an empty stale replica copies a log in its first step, and then has the last copy",
    ),
    (Openraft09, 36_204_046, "a fault destroys the last copy, which is a duplicate in a sealed segment"),
    (RaftRs, 37_004_227, "a superseded copy of an entry is dropped just after the live one is damaged"),
    (RaftRs, 39_014_372, "an entry is destroyed in all five logs, and only an external state has it"),
    (Openraft09, 40_008_729, "a reverted sole voter is elected as often as it keeps the ends of terms"),
    (RaftRs, 42_010_848, "a node is reverted to an image whose last write is destroyed"),
    (Openraft09, 46_004_858, "a peer repairs itself within one tick of its start"),
    (Openraft09, 46_006_566, "only a restored node's own snapshot, to which there is no access, has a write"),
    (Openraft09, 46_006_743, "the witness was removed before the image, and added again afterwards"),
    (RaftRs, 48_016_564, "the quorum comes to need a follower that has requested a snapshot"),
    (
        Openraft010,
        49_000_242,
        "the peer has purged the first of two corrupt entries, and must learn that the second is committed",
    ),
    (RaftRs, 50_008_201, "a replay is refused, because the log has lost an entry that the state machine has"),
    (Openraft09, 52_002_961, "a kept Raft waits for space before it has built a snapshot"),
    (Openraft09, 52_003_176, "only a restored snapshot that is ahead of its log has a write"),
    (Openraft09, 52_004_214, "a member that was just added again gets an old request"),
    (RaftRs, 53_002_101, "a meeting cannot be recorded, and its timeline is dropped"),
    (RaftRs, 55_002_356, "of two corrupt peers, the one that calls last has purged the entry that is needed"),
    (RaftRs, 56_013_550, "the peers replace an entry that only one state machine still has"),
    (
        RaftRs,
        56_010_199,
        "an old group's member returns while the new group's first leader waits after a crash",
    ),
    (Openraft010, 58_001_391, "a snapshot for a peer does not fit, and a cluster is founded from that node"),
    (RaftRs, 59_004_306, "the only intact first state is ahead of a restored, empty log"),
    (
        RaftRs,
        61_000_933,
        "a founder is corrupt, and its empty members restart next to one that was bootstrapped",
    ),
    (RaftRs, 63_003_858, "the only first member is replaced while the other member is down"),
    (Openraft010, 62_003_923, "four nodes cut an entry that the fifth has purged, and cannot give them"),
    (RaftRs, 64_008_723, "only an old copy has an intact state, which is older than the corrupt snapshots"),
    (Openraft010, 67_006_150, "a node whose removal is not committed calls one that has dropped its address"),
    (Openraft010, 71_000_370, "the only node with the history id is removed, and becomes the second voter"),
    (Openraft010, 69_002_887, "a founding finds an old staged snapshot, and another founding follows"),
    (RaftRs, 75_009_570, "a sole voter saves a snapshot, finds it corrupt and stops, all between two steps"),
    (Openraft010, 78_004_418, "only an old copy has the log from its start, and all snapshots are corrupt"),
    (Openraft010, 79_005_031, "a node waits through 13 terms for a member that has been away for 70"),
    (
        Openraft010,
        79_006_541,
        "a member returns after 80 terms, and its copy of the log ends in a dropped one",
    ),
    (RaftRs, 81_000_216, "a founder is restored from a backup that lacks the entries which only it had"),
    (
        Openraft010,
        82_000_407,
        "a replacement declares a group, meets a peer, and restarts before the next step",
    ),
    (RaftRs, 11_109_069, "a witness meets a member that has followed a reverted one"),
];

#[test]
fn seeds_that_have_failed_pass() {
    for &(framework, seed, what) in SEEDS {
        let mut plan = Plan::draw(framework, seed);
        plan.config.scrubs_late &= seed >= FIRST_WITH_LATE_SCRUB;
        plan.config.uses_group_start = seed >= FIRST_WITH_GROUP_START;
        assert_passed(&run(&plan, false), &format!("{framework}, seed {seed}: {what}"));
    }
}
