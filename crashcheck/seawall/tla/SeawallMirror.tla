--------------------------- MODULE SeawallMirror ---------------------------
(* A store in two directories: when a write is acknowledged, and which side an open goes on with.

   Each side does the same calls in one order, so what it holds is a number: how many writes are durable there. That a
   side by itself recovers them is SeawallLog's. A side may be put out at any time, for an error or by the clock. *)
EXTENDS Naturals, Sequences

CONSTANTS MaxWrites, MaxOuts, MaxStops, Bug

VARIABLES
    mode,    \* of this open; "down" between two
    issued, acked,
    done,    \* for each side, the writes that are durable there
    phase,   \* lanes::Phase
    badge,   \* what each side says on its disk
    gen,
    todo,    \* badges that wait, in order: each behind the writes that were issued before it
    backup,  \* the second side's badge at the last close
    outs, stops

vars == <<mode, issued, acked, done, phase, badge, gen, todo, backup, outs, stops>>

Sides == {1, 2}
Other(s) == 3 - s
Modes == {"both", "either", "standby"}
Max(a, b) == IF a > b THEN a ELSE b
Up == mode # "down"
BothIn == \A s \in Sides : phase[s] = "in"

(* Lanes::role *)
Role(m, s) == IF m = "both" \/ (m = "standby" /\ s = 1) THEN "awaited" ELSE "trailing"
Say(s, role, g, after) == [side |-> s, badge |-> [role |-> role, gen |-> g], after |-> after]

(* Stream::pair *)
Round(m, s, g) == <<Say(s, Role(m, s), g, issued), Say(Other(s), Role(m, Other(s)), g, issued)>>
Pair(m, s, g) == IF Bug = "MirrorPairedOnce" THEN Round(m, s, g + 1) ELSE Round(m, s, g + 1) \o Round(m, s, g + 2)

(* choose::outdates *)
Outdates(new, old) == IF new.role = "copy" THEN old.role # "alone" \/ old.gen < new.gen ELSE old.gen + 1 < new.gen

(* choose::by_badges and by_looks: the side that an open of these goes on with; 0 if it refuses. *)
Kept(there, b) ==
    LET alone == {s \in there : b[s].role = "alone"} IN
    IF there # Sides THEN
        LET s == CHOOSE t \in there : TRUE IN
        IF s \in alone \/ (Bug = "MirrorMissingIgnored" /\ b[s].role = "awaited") THEN s ELSE 0
    ELSE IF alone = Sides THEN 0
    ELSE IF \E s \in alone : ~Outdates(b[Other(s)], b[s]) THEN CHOOSE s \in alone : TRUE
    ELSE IF \E s \in Sides : Outdates(b[Other(s)], b[s]) THEN 0
    ELSE IF done[2] > done[1] /\ Bug # "MirrorFirstPreferred" THEN 2 ELSE 1

(* As open::claim_both leaves a new mirror. *)
Init ==
    /\ mode = "down" /\ issued = 0 /\ acked = 0 /\ done = <<0, 0>> /\ phase = <<"out", "out">>
    /\ badge = <<[role |-> "alone", gen |-> 0], [role |-> "copy", gen |-> 0]>>
    /\ gen = 0 /\ todo = <<>> /\ backup = <<>> /\ outs = 0 /\ stops = 0

(* Lanes::issue. An open says who is in before it writes. *)
Issue ==
    /\ Up /\ issued < MaxWrites /\ (BothIn => todo = <<>>) /\ issued' = issued + 1
    /\ UNCHANGED <<mode, acked, done, phase, badge, gen, todo, backup, outs, stops>>

(* Stream::step. The call of a side that is out may still return. One that comes back gets what the other has done. *)
Do(s) ==
    /\ Up /\ done[s] < (IF phase[s] \in {"following", "joining"} THEN done[Other(s)] ELSE issued)
    /\ done' = [done EXCEPT ![s] = @ + 1]
    /\ UNCHANGED <<mode, issued, acked, phase, badge, gen, todo, backup, outs, stops>>

Fenced == \E n \in DOMAIN todo : todo[n].badge.role = "alone"
Awaited(s) ==
    \/ phase[s] = "in" /\ Role(mode, s) = "awaited" /\ ~(Bug = "MirrorSyncsOneSide" /\ s = 2)
    \/ phase[s] = "joining" /\ Bug # "MirrorJoinsUnawaited"

(* Lanes::answer *)
Ack ==
    /\ Up /\ (Fenced => Bug = "MirrorOutUnsaid") /\ (BothIn => todo = <<>>)
    /\ \E s \in Sides : (phase[s] = "in" \/ Bug = "MirrorOutAnswers") /\ done[s] > acked
    /\ \A s \in Sides : Awaited(s) => done[s] > acked
    /\ acked' = acked + 1 /\ acked' <= issued
    /\ UNCHANGED <<mode, issued, done, phase, badge, gen, todo, backup, outs, stops>>

(* Lanes::put_out *)
PutOut(s) ==
    /\ Up /\ outs < MaxOuts /\ phase[s] # "out" /\ phase[Other(s)] = "in"
    /\ phase' = [phase EXCEPT ![s] = "out"] /\ outs' = outs + 1
    /\ todo' = IF phase[s] = "following" THEN todo
               ELSE <<Say(Other(s), "alone", gen + 1, IF Bug = "MirrorAloneTooEarly" THEN 0 ELSE issued)>>
    /\ UNCHANGED <<mode, issued, acked, done, badge, gen, backup, stops>>

(* Dir::wear; after the last of a pairing, Lanes::let_in. *)
Wear ==
    /\ Up /\ todo # <<>> /\ done[Head(todo).side] >= Head(todo).after
    /\ badge' = [badge EXCEPT ![Head(todo).side] = Head(todo).badge]
    /\ gen' = Head(todo).badge.gen /\ todo' = Tail(todo)
    /\ phase' = [s \in Sides |-> IF phase[s] = "joining" /\ todo' = <<>> THEN "in" ELSE phase[s]]
    /\ UNCHANGED <<mode, issued, acked, done, backup, outs, stops>>

(* Tender::begin. Nothing of a side counts while it is written over. Its rollback journal is not modelled, because only
   go_on_with uses it, and that open raises an alarm. *)
Follow(s) ==
    /\ Up /\ phase[s] = "out" /\ todo = <<>>
    /\ phase' = [phase EXCEPT ![s] = "following"] /\ done' = [done EXCEPT ![s] = 0]
    /\ badge' = [badge EXCEPT ![s] = [role |-> "copy", gen |-> gen]]
    /\ UNCHANGED <<mode, issued, acked, gen, todo, backup, outs, stops>>

(* Stream::join *)
Join(s) ==
    /\ Up /\ phase[s] = "following" /\ phase' = [phase EXCEPT ![s] = "joining"]
    /\ todo' = [n \in DOMAIN Pair(mode, s, gen) |-> [Pair(mode, s, gen)[n] EXCEPT !.after = done[Other(s)]]]
    /\ UNCHANGED <<mode, issued, acked, done, badge, gen, backup, outs, stops>>

(* A crash; or Stream::end, which a crash may cut short. *)
Stop(closed) ==
    /\ Up /\ stops < MaxStops /\ stops' = stops + 1
    /\ closed # {} => BothIn /\ todo = <<>> /\ done = <<issued, issued>>
    /\ badge' = [s \in Sides |-> IF s \in closed THEN [role |-> "closed", gen |-> gen + 1] ELSE badge[s]]
    /\ backup' = IF closed = Sides THEN <<badge'[2]>> ELSE <<>>
    /\ mode' = "down" /\ phase' = <<"out", "out">> /\ todo' = <<>>
    /\ UNCHANGED <<issued, acked, done, gen, outs>>

(* mirror::open. What the side that is left out has beyond the other belongs to no history any more. *)
Open(m) ==
    LET s == Kept(Sides, badge)
        closed == \A t \in Sides : badge[t].role = "closed" IN
    /\ ~Up /\ s # 0 /\ mode' = m /\ issued' = done[s] /\ gen' = Max(badge[1].gen, badge[2].gen)
    /\ phase' = [t \in Sides |-> IF t = s \/ closed THEN "in" ELSE "out"]
    /\ done' = [t \in Sides |-> IF done[t] > done[s] THEN done[s] ELSE done[t]]
    /\ todo' = IF closed THEN Pair(m, 2, gen') ELSE <<Say(s, "alone", gen' + 1, 0)>>
    /\ UNCHANGED <<acked, badge, backup, outs, stops>>

Next ==
    \/ Issue \/ Ack \/ Wear
    \/ \E s \in Sides : Do(s) \/ PutOut(s) \/ Follow(s) \/ Join(s)
    \/ \E closed \in {{}, {2}, Sides} : Stop(closed)
    \/ \E m \in Modes : Open(m)

Spec == Init /\ [][Next]_vars

(* Each holds in every state: the power may go in any. *)
HasAll(s) == s # 0 => done[s] >= acked

(* With both sides there an open is not refused, and gives all that was acknowledged. *)
P12 == Kept(Sides, badge) # 0
P32 == HasAll(Kept(Sides, badge))

(* A side that is awaited has it all, unless the other says that it went on alone. *)
P32Each == \A s \in Sides : badge[s].role \in {"awaited", "closed"} /\ badge[Other(s)].role # "alone" => HasAll(s)

(* With a side gone an open gives all that was acknowledged, or is refused. *)
P33 == \A s \in Sides : HasAll(Kept({s}, badge))

(* Once both are in again, a copy of a side from before this open is refused. *)
P33Stale == Up /\ BothIn /\ todo = <<>> /\ backup # <<>> => Kept(Sides, <<badge[1], backup[1]>>) = 0
=============================================================================
