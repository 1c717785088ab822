-------------------------- MODULE SeawallManifest --------------------------
(***************************************************************************)
(* Recovery with the log manifest, when sealed segments are missing or     *)
(* come from an abandoned past.                                            *)
(*                                                                         *)
(* One group writes a run of entries into each segment. A restore drops    *)
(* the last segments and starts a new timeline, in which a leader may      *)
(* write other entries under the same names. Follows "Timelines" and       *)
(* "Reading a store" in docs/design/format.md.                             *)
(***************************************************************************)
EXTENDS Integers, Sequences

CONSTANTS MaxSegments, MaxIndex, MaxLeader, Bug

VARIABLES
  written,   \* the sealed segments of this past
  abandoned, \* those from before the restore, if there was one
  found,     \* what the directory has in the place of each written segment
  pc

vars == <<written, abandoned, found, pc>>

\* Each term has two leaders.
Term(leader) == (leader + 1) \div 2
None == [first |-> MaxIndex + 1, last |-> 0, leader |-> 0, timeline |-> 0]
Newest == IF written = <<>> THEN None ELSE written[Len(written)]
Live == 1..Newest.last

\* The segment that supplies an entry. A run replaces all entries from its first index on.
Holder(segments, i) ==
  LET touching == {n \in DOMAIN segments : segments[n].first <= i}
      highest == segments[CHOOSE n \in touching : \A m \in touching : m <= n]
  IN IF touching # {} /\ i <= highest.last THEN highest ELSE None

Init == written = <<>> /\ abandoned = <<>> /\ found = <<>> /\ pc = "running"

\* Only a new leader truncates.
Write ==
  /\ pc = "running" /\ Len(written) < MaxSegments
  /\ \E first \in 1..Newest.last + 1, last \in 1..MaxIndex, leader \in 1..MaxLeader :
       /\ first <= last
       /\ leader > Newest.leader \/ (leader = Newest.leader /\ first > Newest.last)
       /\ written' = Append(written, [first |-> first, last |-> last, leader |-> leader,
                                      timeline |-> IF abandoned = <<>> THEN 1 ELSE 2])
  /\ UNCHANGED <<abandoned, found, pc>>

Restore ==
  /\ pc = "running" /\ abandoned = <<>>
  /\ \E kept \in 0..Len(written) - 1 : written' = SubSeq(written, 1, kept)
  /\ abandoned' = written
  /\ UNCHANGED <<found, pc>>

Damage ==
  /\ pc = "running" /\ pc' = "opened"
  /\ \E missing \in SUBSET DOMAIN written : \E putBack \in SUBSET (missing \cap DOMAIN abandoned) :
       found' = [n \in DOMAIN written |-> IF n \in putBack THEN abandoned[n] ELSE IF n \in missing THEN None ELSE written[n]]
  /\ abandoned' = <<>>
  /\ UNCHANGED written

Spec == Init /\ [][Write \/ Restore \/ Damage]_vars

\* The manifest has each segment's timeline and each entry's leader.
IsRefused == Bug # "TimelineIgnored" /\ \E n \in DOMAIN found : found[n] # None /\ found[n].timeline # written[n].timeline

IsRecorded(leader, i) ==
  IF Bug = "LeadersComparedByTerm" THEN Term(leader) = Term(Holder(written, i).leader) ELSE leader = Holder(written, i).leader

\* None stands for a placeholder, which the open reports as lost.
Returned(i) == IF IsRecorded(Holder(found, i).leader, i) THEN Holder(found, i) ELSE None

\* An open returns no entry that was truncated or abandoned.
P3Manifest == pc = "opened" /\ ~IsRefused => \A i \in Live : Returned(i) \in {None, Holder(written, i)}

\* Missing segments cost only their own entries.
P44Manifest ==
  pc = "opened" /\ (\A n \in DOMAIN found : found[n] \in {None, written[n]}) =>
    ~IsRefused /\ \A i \in Live, n \in DOMAIN found : found[n] = Holder(written, i) => Returned(i) = found[n]
=============================================================================
