title: The machine stalls while the members are idle
members: 3
duration: 16s
load: {clients: 0, rate: 10}
timeline:
  - {at: 2s, do: stop, target: everybody}
  - {after: 350ms, do: continue, target: everybody}
  - {after: 1130ms, do: stop, target: everybody}
  - {after: 700ms, do: continue, target: everybody}
  - {after: 1130ms, do: stop, target: everybody}
  - {after: 1500ms, do: continue, target: everybody}
  - {after: 1130ms, do: stop, target: everybody}
  - {after: 3s, do: continue, target: everybody}
  # The leader gives way during this stall, and then continues.
  - {after: 1130ms, do: stop, target: followers, as: stalled}
  - {after: 2s, do: continue, target: stalled}
expect:
  - {measure: termsRaised, atMost: 0, because: the members reach each other again before any of them acts on a timeout}
