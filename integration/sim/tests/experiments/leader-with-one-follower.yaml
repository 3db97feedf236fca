title: The leader keeps one follower, whose vote the others need
members: 5
duration: 8s
load: {clients: 3, rate: 10}
timeline:
  - {at: 0s, do: transfer, to: m1}
  - {at: 500ms, do: kill, target: m2}
  - {name: cut, at: 1s, do: fault, target: m1, fault: {kind: drop, peer: [m4, m5]}, for: 7s}
  - {name: elected, at: 5s, do: mark}
  - {name: end, at: 7900ms, do: mark}
expect:
  - {measure: leader, since: cut, until: end, noneOf: [m1], because: the old leader has no quorum}
  - {measure: acknowledgedWrites, since: elected, until: end, atLeast: 10, because: three members are connected}
  - {measure: lostWrites, atMost: 0, because: the new leader has all committed entries}
