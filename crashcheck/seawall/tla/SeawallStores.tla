---------------------------- MODULE SeawallStores ----------------------------
(***************************************************************************)
(* Peers remember the store of one member, whose volume is imaged,         *)
(* reverted, cloned and wiped.                                             *)
(*                                                                         *)
(* Owns: which copy of a store may exchange Raft's messages with a peer.   *)
(* Follows engine/src/replica/core/registry.rs. An event is an open or a   *)
(* write, and a copy's past is a set of events. SeawallRejoin models the   *)
(* catch-up, which is one step here.                                       *)
(***************************************************************************)
EXTENDS Integers, FiniteSets

CONSTANTS Copies, Peers, MaxEvents, MaxFaults, Bug

VARIABLES
  disk,       \* the past, generation and staleness of each copy; `knows` is what it has, or has caught up on
  process,    \* whether each copy runs, the peers that have reached it, and those that it may use
  address,    \* the copy that calls to the member reach
  memory,     \* each peer's mark: the newest event that it has seen, with its position and generation
  witnessed,  \* all events of active copies that each peer has seen
  events, faults,
  outcome     \* "unwitnessed" once an old copy has met only peers that cannot know; "needless" after a false alarm

vars == <<disk, process, address, memory, witnessed, events, faults, outcome>>

Empty == [past |-> {}, generation |-> 0, stale |-> FALSE, knows |-> {}]
Stopped == [runs |-> FALSE, callers |-> {}, introduced |-> {}]
NoMark == [event |-> 0, position |-> 0, generation |-> 0]
Max(S) == CHOOSE x \in S : \A y \in S : y <= x
MarkOf(d) == [event |-> Max(d.past), position |-> Cardinality(d.past), generation |-> d.generation]
Witnessed == UNION {witnessed[p] : p \in Peers}

Continues(d, m) == IF Bug = "PositionsOnly" THEN m.position <= Cardinality(d.past) ELSE m.event \in d.past

\* Registry::judge
Accuses(m, d) ==
  /\ m # NoMark
  /\ IF Bug = "NoGenerations" THEN ~Continues(d, m)
     ELSE m.generation > d.generation \/ (m.generation = d.generation /\ ~Continues(d, m))

Judged(d, m) == IF Accuses(m, d) THEN [d EXCEPT !.stale = TRUE, !.generation = m.generation + 1] ELSE d

\* Registry::is_introduced
IsIntroduced(c, p) == p \in process[c].introduced

Uses(c, p) == process[c].runs /\ ~disk[c].stale /\ IsIntroduced(c, p)

Init ==
  /\ address = Max(Copies)
  /\ disk = [c \in Copies |-> IF c = address THEN [Empty EXCEPT !.past = {1}, !.knows = {1}] ELSE Empty]
  /\ process = [c \in Copies |-> Stopped]
  /\ memory = [p \in Peers |-> MarkOf(disk[address])]
  /\ witnessed = [p \in Peers |-> {1}]
  /\ events = 1 /\ faults = 0 /\ outcome = "none"

\* An open, or a write of a running copy.
Advance(c) ==
  /\ events < MaxEvents /\ events' = events + 1
  /\ disk' = [disk EXCEPT ![c].past = @ \cup {events'}, ![c].knows = @ \cup {events'}]
  /\ process' = [process EXCEPT ![c].runs = TRUE]
  /\ UNCHANGED <<address, memory, witnessed, faults, outcome>>

\* The address may then go to any copy.
Stop(c) ==
  /\ process' = [process EXCEPT ![c] = Stopped]
  /\ disk' = [disk EXCEPT ![c].stale = @ /\ Bug # "StalenessForgotten"]
  /\ address' \in IF c = address THEN Copies ELSE {address}
  /\ UNCHANGED <<memory, witnessed, events, faults, outcome>>

Overwrite(c) == \E d \in {Empty} \cup {disk[other] : other \in Copies \ {c}} :
  /\ ~process[c].runs /\ faults < MaxFaults /\ faults' = faults + 1
  /\ disk' = [disk EXCEPT ![c] = d]
  /\ UNCHANGED <<process, address, memory, witnessed, events, outcome>>

Judge(c, p) ==
  LET isCurrent == Witnessed \subseteq disk[c].knows
  IN /\ process[c].runs
     /\ disk' = [disk EXCEPT ![c] = Judged(@, memory[p])]
     /\ outcome' = CASE disk[c].stale -> outcome
                     [] isCurrent /\ Accuses(memory[p], disk[c]) -> "needless"
                     [] ~isCurrent /\ witnessed[p] \subseteq disk[c].knows -> "unwitnessed"
                     [] OTHER -> outcome

Probe(c) == \E p \in Peers :
  /\ Judge(c, p)
  /\ process' = [process EXCEPT ![c].introduced = IF p \in process[c].callers \/ Bug = "CallNotAwaited" THEN @ \cup {p} ELSE @]
  /\ memory' = IF Bug = "CallerRecorded" /\ ~disk'[c].stale THEN [memory EXCEPT ![p] = MarkOf(disk'[c])] ELSE memory
  /\ UNCHANGED <<address, witnessed, events, faults>>

\* Registry::record
Call(c) == \E p \in Peers :
  /\ c = address /\ Judge(c, p)
  /\ process' = [process EXCEPT ![c].callers = @ \cup {p}]
  /\ memory' = IF ~disk'[c].stale \/ Bug = "StaleRecorded" THEN [memory EXCEPT ![p] = MarkOf(disk'[c])] ELSE memory
  /\ witnessed' = IF disk'[c].stale THEN witnessed ELSE [witnessed EXCEPT ![p] = @ \cup disk[c].past]
  /\ UNCHANGED <<address, events, faults>>

\* A request that was sent long ago, whose mark accuses nobody.
LateCall(c) == \E p \in Peers :
  /\ c = address /\ process[c].runs /\ Bug = "AnyCallIntroduces"
  /\ process' = [process EXCEPT ![c].introduced = @ \cup {p}]
  /\ UNCHANGED <<disk, address, memory, witnessed, events, faults, outcome>>

\* It involves a majority of the peers, which record the copy before it votes.
CatchUp(c) ==
  LET met == {p \in Peers : IsIntroduced(c, p)}
  IN /\ process[c].runs /\ disk[c].stale /\ 2 * Cardinality(met) > Cardinality(Peers)
     /\ \A p \in met : ~Accuses(memory[p], disk[c]) \/ Bug = "NoGenerations"
     /\ events < MaxEvents /\ events' = events + 1
     /\ disk' = [disk EXCEPT ![c].stale = FALSE, ![c].past = @ \cup {events'}, ![c].knows = 1..events']
     /\ memory' = [p \in Peers |-> IF p \in met /\ Bug # "NotAnnounced" THEN MarkOf(disk'[c]) ELSE memory[p]]
     /\ witnessed' = [p \in Peers |-> IF p \in met THEN witnessed[p] \cup disk'[c].past ELSE witnessed[p]]
     /\ UNCHANGED <<process, address, faults, outcome>>

Next == outcome = "none" /\ \E c \in Copies :
  Advance(c) \/ Stop(c) \/ Overwrite(c) \/ Probe(c) \/ Call(c) \/ LateCall(c) \/ CatchUp(c)

Spec == Init /\ [][Next]_vars

\* A copy that takes part has all that its peer has seen.
P48Current == \A c \in Copies, p \in Peers : Uses(c, p) => witnessed[p] \subseteq disk[c].knows

\* Only one copy takes part.
P48One == Cardinality({c \in Copies : \E p \in Peers : Uses(c, p)}) <= 1

\* A copy that lacks nothing is never refused.
P48Needless == outcome # "needless"
=============================================================================
