---------------------------- MODULE SeawallWitness ----------------------------
(***************************************************************************)
(* A group that may grow, whose volumes are reverted and wiped while the   *)
(* members that know better are silent.                                    *)
(*                                                                         *)
(* Owns: which side stops when two histories meet. Follows                 *)
(* engine/src/replica/core/witness.rs and engine/src/replica/divergence.rs.*)
(* Raft is one step, in which a quorum commits one entry under a new       *)
(* leadership. A mark is the log that a peer has seen.                     *)
(***************************************************************************)
EXTENDS Integers, FiniteSets, Sequences

CONSTANTS Nodes, First,  \* all members, and the first voters
          Window,        \* how many of the newest entries a summary describes
          HasRoom,       \* whether it also has those back to the member that lags most
          Blanks,        \* the entries that only begin a term
          MaxEntries, MaxFaults, Bug

VARIABLES
  disk,     \* each node's committed log, voters, marks of its peers, and why it may not vote
  image,    \* all disks at one earlier moment
  met,      \* the pairs that have exchanged summaries since either has started
  served,   \* the nodes that have committed since they started
  entries, faults,
  shown,    \* the nodes that have met a witness of a later state, and have not caught up
  outcome   \* "spliced", "write dropped" or "outvoted by old copies"

vars == <<disk, image, met, served, entries, faults, shown, outcome>>

Empty == [log |-> <<>>, voters |-> First, seen |-> [n \in Nodes |-> <<>>], gate |-> "open"]
IsPrefix(s, t) == Len(s) <= Len(t) /\ SubSeq(t, 1, Len(s)) = s
IsQuorum(S, n) == 2 * Cardinality(S \cap disk[n].voters) > Cardinality(disk[n].voters)
Behind(a, b) == IF Len(disk[a].log) <= Len(disk[b].log) THEN a ELSE b
Ahead(a, b) == IF Behind(a, b) = a THEN b ELSE a

\* Terms::with
Remembers(n, index) ==
  \/ Len(disk[n].log) - index < Window
  \/ HasRoom /\ Bug # "OnlyNewestKept" /\ \E p \in disk[n].voters \ {n} : Len(disk[n].seen[p]) <= index

\* Summary::compare. The first entry stands for the history id.
Compare(a, b) ==
  LET short == disk[Behind(a, b)].log
      long == disk[Ahead(a, b)].log
  IN CASE short = <<>> -> "same"
       [] short # <<>> /\ short[1] # long[1] -> "different"
       [] OTHER -> IF ~Remembers(Ahead(a, b), Len(short)) THEN "unknown"
                   ELSE IF IsPrefix(short, long) THEN "same" ELSE "different"

\* Summary::is_copy_without_quorum
HadNoQuorum(n, peer) == disk[n].voters = disk[peer].voters \/ Bug = "OldVotersAdmitted"

Admits(a, b) ==
  \/ Compare(a, b) = "same"
  \/ Compare(a, b) = "unknown" /\ Bug = "UnknownAdmits"
  \/ Compare(a, b) = "unknown" /\ disk[Behind(a, b)].gate = "stale" /\ HadNoQuorum(Behind(a, b), Ahead(a, b))

Writes(n) == {disk[n].log[i] : i \in DOMAIN disk[n].log} \ Blanks

\* Supervised::can_retract
CanRetract(n, w) == Writes(n) \subseteq Writes(w) \/ Bug = "WritesRetracted"

Accuses(w, n) == ~IsPrefix(disk[w].seen[n], disk[n].log)

\* StoreCore::hear
Heard(n, w) ==
  LET isIgnored == (Bug = "HistoriesFirst" /\ ~Admits(n, w)) \/ (Bug = "SilenceVouches" /\ n \in served)
  IN IF ~Accuses(w, n) \/ isIgnored \/ disk[n].gate \in {"forked", "outvoted"} THEN disk[n].gate
     ELSE IF Compare(n, w) = "different" THEN (IF CanRetract(n, w) THEN "retracted" ELSE "forked")
     ELSE IF disk[n].gate = "retracted" THEN "retracted" ELSE "stale"

Init ==
  /\ disk = [n \in Nodes |-> Empty] /\ image = disk
  /\ met = {} /\ served = {} /\ entries = 0 /\ faults = 0 /\ shown = {} /\ outcome = "none"

Meet(a, b) ==
  /\ a < b /\ met' = met \cup {{a, b}}
  /\ disk' = [disk EXCEPT ![a].gate = Heard(a, b), ![b].gate = Heard(b, a)]
  /\ shown' = shown \cup {n \in {a, b} : \E w \in {a, b} \ {n} : Accuses(w, n)}
  /\ UNCHANGED <<image, served, entries, faults, outcome>>

Follows(n, leader) ==
  n = leader \/ ({n, leader} \in met /\ Admits(n, leader) /\ Len(disk[n].log) <= Len(disk[leader].log))

\* These nodes store the log, and see that the others have.
Stored(S, log, voters) ==
  [n \in Nodes |-> IF n \notin S THEN disk[n]
                   ELSE [log |-> log, voters |-> voters, gate |-> "open",
                         seen |-> [p \in Nodes |-> IF p \in S \ {n} THEN log ELSE disk[n].seen[p]]]]

\* An entry that all nodes commit may make them all voters.
Commit(leader) == \E S \in SUBSET Nodes : \E voters \in {disk[leader].voters} \cup ({S} \cap {Nodes}) :
  /\ leader \in S \cap disk[leader].voters /\ S \subseteq voters /\ IsQuorum(S, leader)
  /\ disk[leader].log = <<>> => First \subseteq S
  /\ \A n \in S : disk[n].gate = "open" /\ Follows(n, leader)
  /\ entries < MaxEntries /\ entries' = entries + 1
  /\ disk' = Stored(S, Append(disk[leader].log, entries'), voters)
  /\ served' = IF Bug = "SilenceVouches" THEN served \cup S ELSE served
  /\ outcome' = IF \E n \in S : ~IsPrefix(disk[n].log, disk[leader].log) THEN "spliced" ELSE outcome
  /\ UNCHANGED <<image, met, faults, shown>>

\* A quorum of the others commits its token. A retracted log is replaced by their snapshot.
CatchUp(n) == \E leader \in Nodes \ {n} : \E S \in SUBSET (Nodes \ {n}) :
  /\ leader \in S /\ IsQuorum(S, leader)
  /\ \/ disk[n].gate = "stale" /\ Follows(n, leader)
     \/ disk[n].gate = "retracted" /\ {n, leader} \in met /\ Accuses(leader, n)
  /\ \A p \in S : disk[p].gate = "open" /\ Follows(p, leader) /\ disk[p].log = disk[leader].log
  /\ disk' = Stored(S \cup {n}, disk[leader].log, disk[leader].voters)
  /\ shown' = shown \ {n}
  /\ outcome' = IF Writes(n) \subseteq Writes(leader) THEN outcome ELSE "write dropped"
  /\ UNCHANGED <<image, met, served, entries, faults>>

\* GroupCore::review
Outvote(n) ==
  LET counts(p) == disk[p].gate = "open" /\ (Heard(p, n) = "open" \/ Bug = "HeadCount")
      refusers == {p \in Nodes \ {n} : ~Admits(n, p) /\ counts(p)}
  IN /\ disk[n].gate = "open" /\ IsQuorum(refusers, n)
     /\ disk' = [disk EXCEPT ![n].gate = "outvoted"]
     /\ outcome' = IF IsQuorum({p \in refusers : ~Accuses(n, p)}, n) THEN outcome ELSE "outvoted by old copies"
     /\ UNCHANGED <<image, met, served, entries, faults, shown>>

Stop(n) == met' = {pair \in met : n \notin pair} /\ served' = served \ {n}

Restart(n) ==
  /\ Stop(n)
  /\ disk' = IF Bug = "GateForgotten" THEN [disk EXCEPT ![n].gate = "open"] ELSE disk
  /\ UNCHANGED <<image, entries, faults, shown, outcome>>

TakeImage ==
  /\ faults = 0 /\ MaxFaults > 0 /\ image' = disk
  /\ UNCHANGED <<disk, met, served, entries, faults, shown, outcome>>

Revert(n) == \E old \in {Empty, image[n]} :
  /\ faults < MaxFaults /\ faults' = faults + 1 /\ Stop(n)
  /\ disk' = [disk EXCEPT ![n] = old] /\ shown' = shown \ {n}
  /\ UNCHANGED <<image, entries, outcome>>

Next == outcome = "none" /\ (TakeImage \/ \E n \in Nodes :
  Commit(n) \/ CatchUp(n) \/ Outvote(n) \/ Restart(n) \/ Revert(n) \/ \E w \in Nodes : Meet(n, w))

Spec == Init /\ [][Next]_vars

\* A node that has met a witness of a later state does not vote, however late they meet, and whatever its majority.
P48Witness == \A n \in shown : disk[n].gate # "open"

\* No node continues its committed log with another history's.
P48NoSplice == outcome # "spliced"

\* A catch-up drops no write from the log that it replaces.
P48Kept == outcome # "write dropped"

\* The refusals of nodes that a witness accuses do not stop that witness.
P48Intact == outcome # "outvoted by old copies"

\* A member that was merely away is admitted.
P48Away == HasRoom /\ faults = 0 => \A a, b \in Nodes : Admits(a, b)
=============================================================================
