package main

import (
	"testing"
	"time"
)

func TestControllersAreNormalAfterTheLastSlowTrial(t *testing.T) {
	for _, c := range []struct {
		// Trial N begins after N seconds, and takes one second unless it is listed here.
		slow     map[int64]int64
		since    int64
		isNormal bool
	}{
		{nil, 1, true},
		{map[int64]int64{0: 5, 1: 3}, 5, true},
		{map[int64]int64{0: 5, 12: 2}, 14, true},
		{map[int64]int64{0: 5, 25: 2}, 27, false},
	} {
		var trials []trial
		for began := range int64(30) {
			trials = append(trials, trial{time.Unix(began, 0), time.Unix(began+max(1, c.slow[began]), 0)})
		}
		if since, isNormal := normalSince(trials, time.Second); since.Unix() != c.since || isNormal != c.isNormal {
			t.Errorf("%v: got %d and %t", c.slow, since.Unix(), isNormal)
		}
	}
}
