--------------------------- MODULE SeawallRepair ---------------------------
(***************************************************************************)
(* A node of Raft has lost something that it may have acknowledged, and    *)
(* decides from its peers' answers how to go on. Either an entry is        *)
(* corrupt and its id is known, or recovery has cut the last write.        *)
(*                                                                         *)
(* Follows engine/src/replica/core/{discard,tail}.rs. Every message that   *)
(* was ever sent may still arrive, and each peer answers at another time.  *)
(* An append carries the leader's whole log, and an entry is its term.     *)
(* The membership does not change.                                         *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
  Nodes,
  Candidacies,  \* who may stand in which term, as 10 * term + node
  MaxEntries, MaxCorruptions, MaxCuts,
  Bug

VARIABLES
  node,
  requests,  \* requests for votes
  grants,    \* votes
  appends,   \* what leaders sent
  acked,     \* node -> term -> the length of the longest log that it acknowledged
  elected,   \* every election that was won, with the log of the winner
  faults

vars == <<node, requests, grants, appends, acked, elected, faults>>
raft == <<requests, grants, appends, acked, elected>>

Terms == {c \div 10 : c \in Candidacies}
Max(a, b) == IF a > b THEN a ELSE b
IsQuorum(S) == 2 * Cardinality(S) > Cardinality(Nodes)
IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))
LastTerm(log) == IF log = <<>> THEN 0 ELSE log[Len(log)]
UpToDate(a, b) == LastTerm(a) > LastTerm(b) \/ (LastTerm(a) = LastTerm(b) /\ Len(a) >= Len(b))

\* Whether or not its leader lives to hear of it.
Committed == {m \in appends : IsQuorum({n \in Nodes : acked[n][m.term] >= Len(m.log)})}

Runs(n) == node[n].corrupt = 0 /\ ~node[n].cut

Init ==
  /\ node = [n \in Nodes |-> [term |-> 0, vote |-> 0, role |-> "follower", log |-> <<>>,
                              corrupt |-> 0,    \* the index of its corrupt entry
                              cut |-> FALSE,    \* it has lost its last write
                              heard |-> {}]]    \* the peers that have answered "lack", or whose logs it has compared
  /\ requests = {} /\ grants = {} /\ appends = {} /\ elected = {}
  /\ acked = [n \in Nodes |-> [t \in Terms |-> 0]]
  /\ faults = [corruptions |-> 0, cuts |-> 0]

Stand(n) == \E t \in Terms :
  /\ 10 * t + n \in Candidacies /\ Runs(n) /\ t > node[n].term
  /\ node' = [node EXCEPT ![n].term = t, ![n].vote = n, ![n].role = "candidate"]
  /\ requests' = requests \cup {[term |-> t, from |-> n, log |-> node[n].log]}
  /\ UNCHANGED <<grants, appends, acked, elected, faults>>

Grant(n) == \E m \in requests :
  /\ Runs(n) /\ m.from # n /\ UpToDate(m.log, node[n].log)
  /\ m.term > node[n].term \/ (m.term = node[n].term /\ node[n].vote = 0)
  /\ node' = [node EXCEPT ![n].term = m.term, ![n].vote = m.from, ![n].role = "follower"]
  /\ grants' = grants \cup {<<m.term, n, m.from>>}
  /\ UNCHANGED <<requests, appends, acked, elected, faults>>

Win(n) ==
  /\ node[n].role = "candidate"
  /\ IsQuorum({v \in Nodes : v = n \/ <<node[n].term, v, n>> \in grants})
  /\ node' = [node EXCEPT ![n].role = "leader"]
  /\ elected' = elected \cup {[term |-> node[n].term, log |-> node[n].log,
                               again |-> \E e \in elected : e.term = node[n].term]}
  /\ UNCHANGED <<requests, grants, appends, acked, faults>>

Propose(n) ==
  LET t == node[n].term
      log == Append(node[n].log, t)
  IN /\ node[n].role = "leader" /\ Cardinality(appends) < MaxEntries
     /\ node' = [node EXCEPT ![n].log = log]
     /\ appends' = appends \cup {[term |-> t, from |-> n, log |-> log]}
     /\ acked' = [acked EXCEPT ![n][t] = Len(log)]
     /\ UNCHANGED <<requests, grants, elected, faults>>

\* A leader that has restarted counts no more acknowledgements.
Accept(n) == \E m \in appends :
  /\ Runs(n) /\ m.from # n /\ m.term >= node[n].term
  /\ node' = [node EXCEPT ![n].term = m.term, ![n].role = "follower",
                          ![n].vote = IF m.term > node[n].term THEN 0 ELSE @,
                          ![n].log = IF IsPrefix(m.log, @) THEN @ ELSE m.log]
  /\ acked' = IF node[m.from].role = "leader" /\ node[m.from].term = m.term
              THEN [acked EXCEPT ![n][m.term] = Max(@, Len(m.log))] ELSE acked
  /\ UNCHANGED <<requests, grants, appends, elected, faults>>

(* A corrupt entry *)

Corrupt(n) == \E i \in 1..Len(node[n].log) :
  /\ Runs(n) /\ faults.corruptions < MaxCorruptions
  /\ node' = [node EXCEPT ![n].corrupt = i, ![n].role = "follower"]
  /\ faults' = [faults EXCEPT !.corruptions = @ + 1]
  /\ UNCHANGED raft

\* Whether p lacks the corrupt entry of n, and can vouch for that.
Lacks(p, n) ==
  /\ p # n /\ node[n].corrupt > 0
  /\ ~node[p].cut \/ Bug = "CutLogLacks"
  /\ \/ ~IsPrefix(SubSeq(node[n].log, 1, node[n].corrupt), node[p].log)
     \/ Bug = "DamagedIsLacking" /\ node[p].corrupt = node[n].corrupt

\* An acknowledgement of n commits something only under a leader of this term or an earlier one.
Reach(n) == IF Bug = "FenceAtEntryTerm" THEN node[n].log[node[n].corrupt] ELSE LastTerm(node[n].log)

Fence(p) == \E n \in Nodes :
  /\ Lacks(p, n) /\ node[p].term <= Reach(n)
  /\ node' = [node EXCEPT ![p].term = Reach(n) + 1, ![p].vote = 0, ![p].role = "follower"]
  /\ UNCHANGED <<raft, faults>>

AnswerLack(p) == \E n \in Nodes :
  /\ Lacks(p, n)
  /\ node[p].term > Reach(n) \/ Bug = "LackWithoutFence"
  /\ node' = [node EXCEPT ![n].heard = @ \cup {p}]
  /\ UNCHANGED <<raft, faults>>

Discard(n) ==
  /\ node[n].corrupt > 0
  /\ \/ ~IsQuorum(Nodes \ node[n].heard)
     \/ \E p \in Nodes : Lacks(p, n) /\ LastTerm(node[p].log) > Reach(n)
     \/ Bug = "OwnCopyLacks" /\ ~IsQuorum(Nodes \ (node[n].heard \cup {n}))
  /\ node' = [node EXCEPT ![n].log = SubSeq(@, 1, node[n].corrupt - 1), ![n].corrupt = 0, ![n].heard = {}]
  /\ UNCHANGED <<raft, faults>>

(* A cut write: the last entry, or a vote for another node *)

Cut(n) ==
  LET stopped == [node[n] EXCEPT !.cut = TRUE, !.role = "follower"] IN
  /\ Runs(n) /\ faults.cuts < MaxCuts
  /\ \/ stopped.log # <<>> /\ node' = [node EXCEPT ![n] = [stopped EXCEPT !.log = SubSeq(@, 1, Len(@) - 1)]]
     \/ stopped.vote \notin {0, n} /\ node' = [node EXCEPT ![n] = [stopped EXCEPT !.vote = 0]]
  /\ faults' = [faults EXCEPT !.cuts = @ + 1]
  /\ UNCHANGED raft

\* It takes the peer's log if that is more up to date, and the peer's term.
Compare(n) == \E p \in Nodes \ (node[n].heard \cup {n}) :
  LET keeps == IF Bug = "LongerLogAdopted" THEN Len(node[n].log) >= Len(node[p].log)
               ELSE UpToDate(node[n].log, node[p].log)
  IN /\ node[n].cut /\ (keeps \/ node[p].corrupt = 0)
     /\ node' = [node EXCEPT ![n].heard = @ \cup {p},
                             ![n].log = IF keeps THEN @ ELSE node[p].log,
                             ![n].vote = IF node[p].term > node[n].term THEN 0 ELSE @,
                             ![n].term = Max(@, node[p].term)]
     /\ UNCHANGED <<raft, faults>>

\* Unless its log shows who has won the highest term, it may have voted there, and moves on to the next.
Resume(n) ==
  LET stays == LastTerm(node[n].log) = node[n].term \/ Bug = "CutVoteRepeated" IN
  /\ node[n].cut
  /\ node[n].heard = Nodes \ {n} \/ (Bug = "QuorumIsAsked" /\ IsQuorum(node[n].heard \cup {n}))
  /\ node' = [node EXCEPT ![n].cut = FALSE, ![n].heard = {},
                          ![n].term = IF stays THEN @ ELSE @ + 1,
                          ![n].vote = IF stays THEN @ ELSE 0]
  /\ UNCHANGED <<raft, faults>>

Next == \E n \in Nodes :
  \/ Stand(n) \/ Grant(n) \/ Win(n) \/ Propose(n) \/ Accept(n)
  \/ Corrupt(n) \/ Fence(n) \/ AnswerLack(n) \/ Discard(n)
  \/ Cut(n) \/ Compare(n) \/ Resume(n)

Spec == Init /\ [][Next]_vars

\* No term is won twice.
P47Leader == \A e \in elected : ~e.again

\* Whoever wins a later term holds what was committed.
P47Kept == \A m \in Committed : \A e \in elected : e.term > m.term => IsPrefix(m.log, e.log)

\* A running node still has each committed entry that it has acknowledged.
P47Acked == \A m \in Committed : \A n \in Nodes :
  Runs(n) /\ acked[n][m.term] >= Len(m.log) => IsPrefix(m.log, node[n].log)
=============================================================================
