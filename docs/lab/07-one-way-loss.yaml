title: Message loss in one direction
question: >-
  First the leader's outgoing messages are dropped, while it still receives messages. Later the leader's incoming
  messages are dropped instead. Which fault is worse?
members: 3
repetitions: 5
duration: 10s
load: {clients: 3, rate: 50}
timeline:
  - {name: mute, at: 1s, do: fault, target: leader, as: mute, fault: {kind: drop, direction: out}, for: 2500ms}
  - {name: between, at: 4s, do: mark}
  - {name: deaf, at: 5s, do: fault, target: leader, as: deaf, fault: {kind: drop, direction: in}, for: 4s}
  - {name: recovered, at: 7500ms, do: mark}
  - {name: healed, at: 9s, do: mark}
expect:
  - measure: leader
    since: mute
    until: between
    noneOf: [mute]
    because: the followers receive no heartbeats and elect a new leader
  - measure: writeGapMs
    since: mute
    until: between
    atMost: 2000
    because: an election ends the outage, as it does when the leader fails
  - measure: leader
    since: deaf
    until: healed
    noneOf: [deaf]
    because: the leader notices that no quorum responds and stops its heartbeats, so the followers elect a new leader
  - measure: electionMs
    since: deaf
    until: healed
    atLeast: 600
    because: the followers' timeouts start only when the leader has stopped its heartbeats
  - measure: acknowledgedWrites
    since: recovered
    until: healed
    atLeast: 1
    because: the two followers are a majority that can exchange messages
  - measure: lostWrites
    atMost: 0
    because: a write that cannot be committed is not acknowledged
