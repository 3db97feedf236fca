title: A replaced leader keeps sending while its successor fails
members: 5
duration: 8s
load: {clients: 3, rate: 10}
timeline:
  - {at: 500ms, do: fault, target: leader, fault: {kind: drop, direction: in}, for: 7500ms}
  - {name: second, at: 4s, do: stop, target: leader}
  - {name: end, at: 7s, do: mark}
expect:
  - {measure: leaderChanges, until: second, atLeast: 1, because: the first leader receives no responses}
  - {measure: leaderChanges, since: second, until: end, atLeast: 1, because: a replaced leader delays no election}
