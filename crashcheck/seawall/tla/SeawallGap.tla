----------------------------- MODULE SeawallGap -----------------------------
(***************************************************************************)
(* Recovery past destroyed frames, and the start of a catch-up.            *)
(*                                                                         *)
(* One group writes records as Raft would, one in each frame. All of them  *)
(* are acknowledged and at or below the durable watermark. Then frames are *)
(* destroyed, with or without the later copies of their record headers.    *)
(* Follows "Gaps" in docs/design/format.md and "Catching up after a loss"  *)
(* in docs/design/recovery.md. SeawallReplacement shows that a recovering  *)
(* group can rejoin safely.                                                *)
(***************************************************************************)
EXTENDS Integers, Sequences

CONSTANTS
  MaxRecords, MaxIndex, MaxTerm,
  Scattered,  \* whether any frames may be destroyed, or only one run of them
  Bug

VARIABLES
  written,  \* the records; forgotten once they have been scanned
  logs,     \* every log that an append has produced; forgotten likewise
  acked,    \* the group's state after all records
  disk,     \* what a scan finds: a group's state, and whether something is lost that no repair can supply
  gone,     \* the indexes of the acknowledged entries of which no intact copy is left
  marked,   \* whether the identity marks the store as a replacement
  needless, \* whether the damage was too small to justify a refusal or a catch-up
  pc

vars == <<written, logs, acked, disk, gone, marked, needless, pc>>

\* A vote is its term, or 0 for none. An entry is its term, and `lost` has the indexes of entries without a payload.
Empty == [vote |-> 0, log |-> <<>>, commit |-> 0, lost |-> {}]
IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))
LastTerm(log) == IF log = <<>> THEN 0 ELSE log[Len(log)]
Min(a, b) == IF a < b THEN a ELSE b
Cut(g, length) == [g EXCEPT !.log = SubSeq(@, 1, Min(length, Len(@))), !.lost = {i \in @ : i <= length}]

Apply(g, r) ==
  CASE r.kind = "vote" -> [g EXCEPT !.vote = r.term]
    [] r.kind = "entry" -> [Cut(g, r.index - 1) EXCEPT !.log = Append(@, r.term)]
    [] r.kind = "truncate" -> Cut(g, r.index - 1)
    [] r.kind = "commit" -> [g EXCEPT !.commit = r.index]

Record(kind, index, term) == [kind |-> kind, index |-> index, term |-> term]

\* Log Matching: a term has one leader, so of two logs that end in the same term, one is a prefix of the other.
Matches(log) == \A other \in logs : LastTerm(other) = LastTerm(log) => IsPrefix(log, other) \/ IsPrefix(other, log)

Writable ==
  LET last == Len(acked.log)
      terms == {t \in 1..MaxTerm : last < MaxIndex /\ t >= LastTerm(acked.log) /\ Matches(Append(acked.log, t))}
  IN {Record("entry", last + 1, t) : t \in terms}
     \cup {Record(kind, i, 0) : kind \in {"truncate", "commit"}, i \in acked.commit + 1..last}
     \cup IF acked.vote < MaxTerm THEN {Record("vote", 0, acked.vote + 1)} ELSE {}

\* The group starts with a vote, which the state header holds.
Start == [Empty EXCEPT !.vote = 1]

Init ==
  /\ written = <<>> /\ logs = {} /\ acked = Start
  /\ disk = [group |-> Start, loss |-> FALSE] /\ gone = {} /\ marked = FALSE /\ needless = TRUE /\ pc = "writing"

Write == \E r \in Writable :
  /\ pc = "writing" /\ Len(written) < MaxRecords
  /\ written' = Append(written, r) /\ acked' = Apply(acked, r)
  /\ logs' = IF r.kind = "entry" THEN logs \cup {acked'.log} ELSE logs
  /\ UNCHANGED <<disk, gone, marked, needless, pc>>

-----------------------------------------------------------------------------
\* Each frame is "intact", or destroyed with its record "identified" or "unidentified". A vote's frame counts as
\* destroyed if both copies are. Repeated headers reach backwards, so a run is identified from some frame on.
Damages ==
  LET n == Len(written)
      runs == {run \in (1..n) \X (1..n + 1) \X (1..n) : run[1] <= run[3] /\ run[2] \in run[1]..run[3] + 1}
  IN IF Scattered THEN [1..n -> {"intact", "identified", "unidentified"}]
     ELSE {[p \in 1..n |-> IF p \notin run[1]..run[3] THEN "intact"
                           ELSE IF p < run[2] THEN "unidentified" ELSE "identified"] : run \in runs}

\* The first position from p on that is in the set, or the position after the last record.
RECURSIVE First(_, _)
First(p, set) == IF p > Len(written) \/ p \in set THEN p ELSE First(p + 1, set)

Identified(g, r) ==
  CASE r.kind = "vote" -> g
    [] r.kind = "entry" -> [Apply(g, r) EXCEPT !.lost = IF Bug = "LostEntryUnreported" THEN @ ELSE @ \cup {r.index}]
    [] r.kind = "truncate" -> IF Bug = "TruncationInGapIgnored" THEN g ELSE Apply(g, r)
    [] r.kind = "commit" -> IF Bug = "CommitInGapIgnored" THEN g ELSE Apply(g, r)

\* Whether the entry r, which follows `size` unidentified positions, proves what the log holds before it.
Bridges(g, r, size) ==
  /\ r.kind = "entry" /\ r.index - Len(g.log) - 1 \in 0..size
  /\ \/ r.term = LastTerm(g.log)
     \/ r.index = Len(g.log) + 1 /\ (g.commit = Len(g.log) \/ Bug = "UncommittedNeighbour")

RECURSIVE Scan(_, _, _)
Scan(g, p, damage) ==
  IF p > Len(written) THEN g
  ELSE IF damage[p] = "intact" THEN Scan(Apply(g, written[p]), p + 1, damage)
  ELSE IF damage[p] = "identified" THEN Scan(Identified(g, written[p]), p + 1, damage)
  ELSE LET unknown == {q \in DOMAIN written : damage[q] = "unidentified"}
           after == First(p, DOMAIN written \ unknown)
           next == First(after, unknown \cup {q \in DOMAIN written : written[q].kind \in {"entry", "truncate"}})
           r == written[next]
           between == Len(g.log) + 1..r.index - 1
       IN IF next \in DOMAIN written \ unknown /\ Bridges(g, r, after - p)
          THEN Scan([g EXCEPT !.log = [i \in 1..r.index - 1 |-> IF i \in between THEN r.term ELSE g.log[i]],
                              !.lost = @ \cup between], after, damage)
          ELSE g  \* The group is stopped.

Votes == {p \in DOMAIN written : written[p].kind = "vote"}

\* A later vote replaces a lost one.
HasLoss(damage) ==
  \/ Bug # "UnidentifiedGapIgnored" /\ \E p \in DOMAIN written : damage[p] = "unidentified"
  \/ Bug # "VoteInGapIgnored" /\ \E p \in Votes :
       damage[p] = "identified" /\ (Bug = "ReplacedVoteIsLost" \/ \A q \in Votes : q <= p)

\* The indexes of the acknowledged log whose payloads were in destroyed frames.
Destroyed(damage) ==
  {i \in DOMAIN acked.log : \E p \in DOMAIN written :
     LET IsEntry(q) == written[q].kind = "entry" /\ written[q].index = i
     IN damage[p] # "intact" /\ IsEntry(p) /\ \A q \in p + 1..Len(written) : ~IsEntry(q)}

Destroy == pc = "writing" /\ \E damage \in Damages :
  LET found == Scan(Start, 1, damage)
  IN /\ disk' = [group |-> found, loss |-> HasLoss(damage)]
     /\ acked' = [acked EXCEPT !.lost = Destroyed(damage)]
     /\ gone' = {i \in DOMAIN acked.log : \A p \in DOMAIN written :
                   written[p] = Record("entry", i, acked.log[i]) => damage[p] # "intact"}
     /\ needless' = (found.vote = acked.vote /\ \A p \in DOMAIN written : damage[p] # "unidentified")
     /\ written' = <<>> /\ logs' = {} /\ pc' = "closed"
     /\ UNCHANGED marked

-----------------------------------------------------------------------------
Go(from, to) == pc = from /\ pc' = to /\ UNCHANGED <<written, logs, acked, gone, needless>>

Open == Go("closed", "open") /\ ~disk.loss /\ UNCHANGED <<disk, marked>>

\* Each open may or may not allow a catch-up.
Refuse == Go("closed", "refused") /\ disk.loss /\ UNCHANGED <<disk, marked>>

Mark == marked' = TRUE /\ UNCHANGED disk

\* The state header of the new segment. The loss is then no longer reported.
Reset ==
  LET g == disk.group
      kept == IF Bug = "CatchUpKeepsSuffix" THEN g ELSE Cut(g, g.commit)
  IN /\ disk' = [group |-> [kept EXCEPT !.vote = IF Bug = "CatchUpKeepsVote" THEN @ ELSE 0], loss |-> FALSE]
     /\ UNCHANGED marked

BeginCatchUp == Go("closed", "catching up") /\ disk.loss /\ IF Bug = "CatchUpMarkedLate" THEN Reset ELSE Mark
FinishCatchUp == Go("catching up", "open") /\ IF Bug = "CatchUpMarkedLate" THEN Mark ELSE Reset

Crash == \E from \in {"catching up", "open", "refused"} : Go(from, "closed") /\ UNCHANGED <<disk, marked>>

Next == Write \/ Destroy \/ Open \/ Refuse \/ BeginCatchUp \/ FinishCatchUp \/ Crash

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
Group == disk.group
IsRecovering == pc = "open" /\ marked /\ Group.vote = 0
TakesPart == pc = "open" /\ ~IsRecovering

\* A group that takes part in consensus has its newest vote, exactly its acknowledged log, and its commit index.
P5Gap == TakesPart => Group.vote = acked.vote
P3Gap == TakesPart => Group.log = acked.log
P6Gap == TakesPart => Group.commit = acked.commit

\* Each entry without an intact copy is reported as lost.
P13Gap == pc = "open" => gone \cap DOMAIN Group.log \subseteq Group.lost

\* A catch-up appends committed entries to the log, so a recovering group must hold only committed ones.
P31Gap == IsRecovering => IsPrefix(Group.log, SubSeq(acked.log, 1, acked.commit)) /\ Group.commit <= Len(Group.log)

\* If every record is identified and the newest vote survives, the store opens and loses only the destroyed entries.
P44Gap == needless /\ pc \notin {"writing", "closed"} => TakesPart /\ Group.lost \subseteq acked.lost
=============================================================================
