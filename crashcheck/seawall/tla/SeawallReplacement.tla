------------------------- MODULE SeawallReplacement -------------------------
(***************************************************************************)
(* A node of Raft loses its store, and comes back as a replacement.        *)
(*                                                                         *)
(* Owns: the proof that lets a replacement vote again. The others commit   *)
(* an entry that holds its first token. Only then it makes the second      *)
(* known, and it takes their log up to the entry that holds that one.      *)
(* Follows engine/src/engine/replacement.rs. Every message that was ever   *)
(* sent may still arrive, those of the lost store too. An append carries   *)
(* the leader's whole log. The membership does not change.                 *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
  Nodes,
  Candidacies,  \* who may stand in which term, as 10 * term + node
  Fragile,      \* the nodes that may lose their stores
  MaxEntries, MaxLosses,
  Bug

VARIABLES
  node,      \* term, vote, role and log of each; a token above 0 while it recovers
  requests,  \* requests for votes
  grants,    \* votes
  appends,   \* what leaders sent
  acked,     \* node -> term -> the length of the longest log that it acknowledged
  elected,   \* every election that was won, with the log of the winner
  losses

vars == <<node, requests, grants, appends, acked, elected, losses>>

Terms == {c \div 10 : c \in Candidacies}
Empty == [term |-> 0, vote |-> 0, role |-> "follower", log |-> <<>>, token |-> 0]
IsQuorum(S) == 2 * Cardinality(S) > Cardinality(Nodes)
IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))
LastTerm(log) == IF log = <<>> THEN 0 ELSE log[Len(log)].term
UpToDate(a, b) == LastTerm(a) > LastTerm(b) \/ (LastTerm(a) = LastTerm(b) /\ Len(a) >= Len(b))

\* Whether or not its leader lives to hear of it.
Committed == {m \in appends : IsQuorum({n \in Nodes : acked[n][m.term] >= Len(m.log)})}

\* check_recovering
MayVote(n) == node[n].token = 0 \/ Bug = "RecoveringVotes"
MayAppend(n) == node[n].token = 0 \/ Bug = "RecoveringAppends"

Init ==
  /\ node = [n \in Nodes |-> Empty]
  /\ requests = {} /\ grants = {} /\ appends = {} /\ elected = {}
  /\ acked = [n \in Nodes |-> [t \in Terms |-> 0]]
  /\ losses = 0

Stand(n) == \E t \in Terms :
  /\ 10 * t + n \in Candidacies /\ MayVote(n) /\ t > node[n].term
  /\ node' = [node EXCEPT ![n].term = t, ![n].vote = n, ![n].role = "candidate"]
  /\ requests' = requests \cup {[term |-> t, from |-> n, log |-> node[n].log]}
  /\ UNCHANGED <<grants, appends, acked, elected, losses>>

Grant(n) == \E m \in requests :
  /\ MayVote(n) /\ m.from # n /\ UpToDate(m.log, node[n].log)
  /\ m.term > node[n].term \/ (m.term = node[n].term /\ node[n].vote = 0)
  /\ node' = [node EXCEPT ![n].term = m.term, ![n].vote = m.from, ![n].role = "follower"]
  /\ grants' = grants \cup {<<m.term, n, m.from>>}
  /\ UNCHANGED <<requests, appends, acked, elected, losses>>

Win(n) ==
  /\ node[n].role = "candidate"
  /\ IsQuorum({v \in Nodes : v = n \/ <<node[n].term, v, n>> \in grants})
  /\ node' = [node EXCEPT ![n].role = "leader"]
  /\ elected' = elected \cup {[term |-> node[n].term, log |-> node[n].log,
                               again |-> \E e \in elected : e.term = node[n].term]}
  /\ UNCHANGED <<requests, grants, appends, acked, losses>>

\* A command of a client, or one that holds the token of a node that recovers.
Propose(n) == \E token \in {node[r].token : r \in Nodes} :
  LET t == node[n].term
      log == Append(node[n].log, [term |-> t, token |-> token])
  IN /\ node[n].role = "leader" /\ Cardinality(appends) < MaxEntries
     /\ node' = [node EXCEPT ![n].log = log]
     /\ appends' = appends \cup {[term |-> t, from |-> n, log |-> log]}
     /\ acked' = [acked EXCEPT ![n][t] = Len(log)]
     /\ UNCHANGED <<requests, grants, elected, losses>>

Accept(n) == \E m \in appends :
  /\ MayAppend(n) /\ m.from # n /\ m.term >= node[n].term
  /\ node' = [node EXCEPT ![n].term = m.term, ![n].role = "follower",
                          ![n].vote = IF m.term > node[n].term THEN 0 ELSE @,
                          ![n].log = IF IsPrefix(m.log, @) THEN @ ELSE m.log]
  /\ acked' = [acked EXCEPT ![n][m.term] = IF Len(m.log) > @ THEN Len(m.log) ELSE @]
  /\ UNCHANGED <<requests, grants, appends, elected, losses>>

\* CreateOptions::replacement: no earlier store had these tokens. The first is even, the second the next number.
Lose(n) ==
  /\ n \in Fragile /\ losses < MaxLosses
  /\ losses' = losses + 1
  /\ node' = [node EXCEPT ![n] = [Empty EXCEPT !.token = IF Bug = "TokenOfNode" THEN 2 * n ELSE 2 * losses']]
  /\ UNCHANGED <<requests, grants, appends, acked, elected>>

\* Engine::catch_up. Nobody sees what it stored before the entry with the second token.
CatchUp(n) == \E m \in IF Bug = "TokenNotCommitted" THEN appends ELSE Committed : \E i \in 1..Len(m.log) :
  /\ node[n].token # 0
  /\ m.log[i].token = node[n].token \/ Bug = "AnyEntryRejoins"
  /\ node' = IF node[n].token % 2 = 0 /\ Bug # "OneToken" THEN [node EXCEPT ![n].token = @ + 1]
             ELSE [node EXCEPT ![n] = [Empty EXCEPT !.log = SubSeq(m.log, 1, i),
                                                    !.term = IF Bug = "TermForgotten" THEN 0 ELSE m.log[i].term]]
  /\ UNCHANGED <<requests, grants, appends, acked, elected, losses>>

Next == \E n \in Nodes : Stand(n) \/ Grant(n) \/ Win(n) \/ Propose(n) \/ Accept(n) \/ Lose(n) \/ CatchUp(n)

Spec == Init /\ [][Next]_vars

\* No term is won twice.
P31Leader == \A e \in elected : ~e.again

\* Whoever wins a later term holds what was committed.
P31Kept == \A m \in Committed : \A e \in elected : e.term > m.term => IsPrefix(m.log, e.log)
=============================================================================
