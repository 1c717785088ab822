---------------------------- MODULE SeawallRejoin ----------------------------
(***************************************************************************)
(* Nodes of Raft start empty, or return to an earlier state, and know that *)
(* they may be stale. SeawallStores models how they learn that.            *)
(*                                                                         *)
(* Owns: the three proofs that let such a node vote. Follows               *)
(* engine/src/replica/core/rejoin.rs. Every message that was ever sent may *)
(* still arrive. An append carries the leader's whole log. One change of   *)
(* membership adds or removes a voter, and takes effect when appended.     *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
  First, Later,  \* the voters before and after the change
  Candidacies,   \* who may stand in which term, as 10 * term + node
  Fragile,       \* the nodes that may be reverted or wiped
  MaxEntries, MaxLosses,
  Bug

VARIABLES
  node,       \* term, vote, role and log of each; a token above 0 while it is stale
  requests, grants, appends,
  acked,      \* node -> term -> the length of the longest log that it acknowledged
  committed,  \* the appends that a live leader has committed
  elected, losses

vars == <<node, requests, grants, appends, acked, committed, elected, losses>>

Nodes == First \cup Later
Terms == {c \div 10 : c \in Candidacies}
Change == -1
Empty == [term |-> 0, vote |-> 0, role |-> "follower", log |-> <<>>, token |-> 0]
Max(S) == CHOOSE x \in S : \A y \in S : y <= x
Has(log, token) == \E i \in 1..Len(log) : log[i].token = token
Voters(log) == IF Has(log, Change) THEN Later ELSE First
IsQuorum(S, voters) == 2 * Cardinality(S \cap voters) > Cardinality(voters)
IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))
LastTerm(log) == IF log = <<>> THEN 0 ELSE log[Len(log)].term
UpToDate(a, b) == LastTerm(a) > LastTerm(b) \/ (LastTerm(a) = LastTerm(b) /\ Len(a) >= Len(b))
Stale == {n \in Nodes : node[n].token # 0}
\* Both libraries commit a change with a majority of the old voters too. The second proof depends on that.
Decides(S, log) ==
  /\ IsQuorum(S, Voters(log))
  /\ IsQuorum(S, First) \/ Bug = "ChangeWithoutOldVoters" \/ \E m \in committed : Has(m.log, Change) /\ IsPrefix(m.log, log)
MayAct(n) == n \notin Stale \/ Bug = "StaleVotes"

Init ==
  /\ node = [n \in Nodes |-> Empty]
  /\ requests = {} /\ grants = {} /\ appends = {} /\ committed = {} /\ elected = {}
  /\ acked = [n \in Nodes |-> [t \in Terms |-> 0]]
  /\ losses = 0

Stand(n) == \E t \in Terms :
  /\ 10 * t + n \in Candidacies /\ MayAct(n) /\ t > node[n].term /\ n \in Voters(node[n].log)
  /\ node' = [node EXCEPT ![n].term = t, ![n].vote = n, ![n].role = "candidate"]
  /\ requests' = requests \cup {[term |-> t, from |-> n, log |-> node[n].log]}
  \* Assumed: a vote that was sent to an earlier process of the candidate is not still in flight.
  /\ grants' = grants \ {<<t, v, n>> : v \in Nodes}
  /\ UNCHANGED <<appends, acked, committed, elected, losses>>

Grant(n) == \E m \in requests :
  /\ MayAct(n) /\ m.from # n /\ n \in Voters(m.log) /\ UpToDate(m.log, node[n].log)
  /\ m.term > node[n].term \/ (m.term = node[n].term /\ node[n].vote = 0)
  /\ node' = [node EXCEPT ![n].term = m.term, ![n].vote = m.from, ![n].role = "follower"]
  /\ grants' = grants \cup {<<m.term, n, m.from>>}
  /\ UNCHANGED <<requests, appends, acked, committed, elected, losses>>

Win(n) ==
  /\ node[n].role = "candidate"
  /\ Decides({v \in Nodes : v = n \/ <<node[n].term, v, n>> \in grants}, node[n].log)
  /\ node' = [node EXCEPT ![n].role = "leader"]
  /\ elected' = elected \cup {[term |-> node[n].term, log |-> node[n].log,
                               again |-> \E e \in elected : e.term = node[n].term]}
  /\ UNCHANGED <<requests, grants, appends, acked, committed, losses>>

\* A command, a stale node's token, or the change.
Propose(n) == \E token \in {node[r].token : r \in Nodes} \cup {Change} :
  LET t == node[n].term
      log == Append(node[n].log, [term |-> t, token |-> token])
  IN /\ node[n].role = "leader" /\ Cardinality(appends) < MaxEntries
     /\ token = Change => Voters(node[n].log) # Later
     /\ node' = [node EXCEPT ![n].log = log]
     /\ appends' = appends \cup {[term |-> t, from |-> n, log |-> log]}
     /\ acked' = [acked EXCEPT ![n][t] = Len(log)]
     /\ UNCHANGED <<requests, grants, committed, elected, losses>>

Accept(n) == \E m \in appends :
  /\ MayAct(n) /\ m.from # n /\ n \in Voters(m.log) /\ m.term >= node[n].term
  /\ node' = [node EXCEPT ![n].term = m.term, ![n].role = "follower",
                          ![n].vote = IF m.term > node[n].term THEN 0 ELSE @,
                          ![n].log = IF IsPrefix(m.log, @) THEN @ ELSE m.log]
  /\ acked' = [acked EXCEPT ![n][m.term] = Max({@, Len(m.log)})]
  /\ UNCHANGED <<requests, grants, appends, committed, elected, losses>>

Commit(n) == \E m \in appends :
  /\ node[n].role = "leader" /\ m.term = node[n].term /\ m.log = node[n].log
  /\ Decides({v \in Nodes : acked[v][m.term] >= Len(m.log)}, m.log)
  /\ committed' = committed \cup {m}
  /\ UNCHANGED <<node, requests, grants, appends, acked, elected, losses>>

\* The node keeps a prefix of its log, which may be empty.
Revert(n) == \E kept \in 0..Len(node[n].log) :
  LET log == SubSeq(node[n].log, 1, kept)
  IN /\ n \in Fragile /\ losses < MaxLosses /\ losses' = losses + 1
     /\ node' = [node EXCEPT ![n] = [Empty EXCEPT !.log = log, !.term = LastTerm(log), !.token = losses']]
     /\ UNCHANGED <<requests, grants, appends, acked, committed, elected>>

Become(n, state) ==
  /\ n \in Stale /\ node' = [node EXCEPT ![n] = state]
  /\ UNCHANGED <<requests, grants, appends, acked, committed, elected, losses>>

Adopt(n) == \E p \in Nodes \ Stale :
  /\ ~UpToDate(node[n].log, node[p].log)
  /\ Become(n, [node[n] EXCEPT !.log = node[p].log, !.term = LastTerm(node[p].log)])

\* The first proof: the others have committed a token, and the node has their log up to that commit.
SeeToken(n) == \E m \in IF Bug = "TokenOnlyAppended" THEN appends ELSE committed :
  /\ Has(m.log, node[n].token) \/ Bug = "OldCommitProves"
  /\ IsPrefix(m.log, node[n].log)
  /\ Become(n, [node[n] EXCEPT !.token = 0])

Resume(n, asked) ==
  LET term == Max({node[p].term : p \in asked \cup {n}})
  IN Become(n, IF Bug = "TermNotRaised" \/ term = 0 THEN [node[n] EXCEPT !.token = 0]
               ELSE [node[n] EXCEPT !.token = 0, !.term = term + 1])

Asked(voters) == IF Bug = "MajorityAnswers" THEN {S \in SUBSET voters : IsQuorum(S, voters)} ELSE {voters}

\* The second proof: all voters answer, none that is sound has more, and the stale ones are no quorum.
Compare(n) ==
  LET memberships == IF Bug = "OldVotersAsked" THEN {First} ELSE {First, Voters(node[n].log)}
  IN \E asked \in Asked(UNION memberships) :
       /\ \A p \in asked \ Stale : UpToDate(node[n].log, node[p].log)
       /\ Bug = "StaleQuorum" \/ \A voters \in memberships : ~IsQuorum(Stale, voters)
       /\ Resume(n, asked)

\* The third proof: all first voters are empty. If they have all lost what a leader wrote, nothing can show that.
Begin(n) == \E asked \in IF Bug = "MajorityBegins" THEN {S \in SUBSET First : IsQuorum(S, First)} ELSE {First} :
  /\ \A p \in asked \cup {n} : node[p].log = <<>>
  /\ elected = {} \/ \E p \in First : node[p].log # <<>>
  /\ Resume(n, asked)

Next == \E n \in Nodes :
  \/ Stand(n) \/ Grant(n) \/ Win(n) \/ Propose(n) \/ Accept(n) \/ Commit(n)
  \/ Revert(n) \/ Adopt(n) \/ SeeToken(n) \/ Compare(n) \/ Begin(n)

Spec == Init /\ [][Next]_vars

\* No term is won twice.
P49Leader == \A e \in elected : ~e.again

\* Whoever wins a later term holds what was committed.
P49Kept == \A m \in committed : \A e \in elected : e.term > m.term => IsPrefix(m.log, e.log)
=============================================================================
