// Changes the leader, and measures the time until the controllers work normally again.

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	trialInterval = 500 * time.Millisecond
	// A trial that has not ended after this time is counted as having taken this long.
	trialTimeout = 2 * time.Minute
)

// A trial creates a Service and a Deployment of one pod, and ends when the pod is ready in an EndpointSlice. That takes
// the API, the scheduler, a node and three controllers.
type trial struct{ began, ended time.Time }

// readySignals has a channel for the Service of each trial that has not ended. observeEndpoints closes it.
var readySignals sync.Map

// changeLeaders transfers the leadership and takes it back, and then kills the leader. All nodes stay connected to m1 until
// it is killed.
func changeLeaders() {
	var normal time.Duration
	phase("churn before the leader change", func() {
		stop := startTrials("before")
		churn()
		normal = normalLimit(stop())
		note("a trial counts as normal if it takes at most %.1f s", normal.Seconds())
	})
	requireFirstAsLeader()
	measureRecovery("transfer", normal, func() { transferLeadership(2) })
	phase("transfer the leadership back", func() {
		transferLeadership(1)
		awaitShortQueues(url(0))
		churn()
	})
	requireFirstAsLeader()
	measureRecovery("kill", normal, func() {
		leader, _ := processes.LoadAndDelete("m1")
		process := leader.(*exec.Cmd).Process
		// The report compares with the CPU time of the remaining processes.
		current.Lock()
		current.cpu -= cpuSeconds(process.Pid)
		current.Unlock()
		process.Kill()
	})
}

func requireFirstAsLeader() {
	if metric("trierarch_raft_is_leader") != 1 {
		note("stopped, because m1 is no longer the leader")
		exit(1)
	}
}

func transferLeadership(member int) {
	command := exec.Command(must(filepath.Abs(*trierarch)), "raft", "transfer", strconv.Itoa(member))
	command.Env, command.Stderr = append(os.Environ(), "KUBECONFIG="+filepath.Join(*work, "m1/kubeconfig")), os.Stderr
	must(0, command.Run())
}

// measureRecovery calls change, which must end the leadership of m1, and reports how long the controllers lag.
func measureRecovery(name string, normal time.Duration, change func()) {
	term, passEnded := metric("trierarch_raft_term"), make(chan time.Time, 1)
	var changedAt time.Time
	var stop func() []trial
	// A garbage collection after this phase would delay the running trials.
	measure("leader change: "+name, func() {
		changedAt = time.Now()
		change()
		stop = startTrials(name)
		go func() { awaitShortQueues(url(1), url(2)); passEnded <- time.Now() }()
		awaitControllers("canary-" + name)
	})
	phase("churn after the "+name, func() {
		// The trials cover the whole first pass, however long it takes.
		for isFirst := true; isFirst || len(passEnded) == 0; isFirst = false {
			churn()
		}
		trials := stop()
		if at, isNormal := normalSince(trials, normal); isNormal {
			note("the controllers work normally %.1f s after the %s", at.Sub(changedAt).Seconds(), name)
		} else {
			note("NOT NORMAL: the controllers still lag %.1f s after the %s", at.Sub(changedAt).Seconds(), name)
		}
		note("their first pass has ended %.1f s after the %s", (<-passEnded).Sub(changedAt).Seconds(), name)
	})
	note("terms since the %s: %.0f", name, metric("trierarch_raft_term")-term)
}

// startTrials starts trials at a fixed rate. The returned function stops that, and returns them when all have ended.
func startTrials(prefix string) func() []trial {
	var all []*trial
	var running sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(trialInterval) {
			one, name := &trial{began: time.Now()}, fmt.Sprintf("%s-%d", prefix, len(all))
			all = append(all, one)
			running.Go(func() { one.run(name) })
		}
	})
	return func() (trials []trial) {
		stop()
		running.Wait()
		for _, one := range all {
			trials = append(trials, *one)
		}
		return trials
	}
}

func (t *trial) run(name string) {
	ready, d := make(chan struct{}), deployment{"default", name, 1, true}
	readySignals.Store(name, ready)
	d.create()
	select {
	case <-ready:
	case <-time.After(trialTimeout):
	}
	t.ended = time.Now()
	record("trial", t.began)
	admin.write("DELETE", d.collection()+"/"+name, "")
	admin.write("DELETE", "/api/v1/namespaces/default/services/"+name, "")
}

// normalLimit returns twice the duration of the slowest trial before the change, but at least a second.
func normalLimit(trials []trial) time.Duration {
	limit := time.Second
	for _, t := range trials {
		limit = max(limit, 2*t.ended.Sub(t.began))
	}
	return limit
}

// normalSince returns the time at which the first trial and all slow ones had ended. The second result is false if one
// of the last ten trials was slow.
func normalSince(trials []trial, limit time.Duration) (since time.Time, isNormal bool) {
	since, isNormal = trials[0].ended, true
	for index, t := range trials {
		if t.ended.Sub(t.began) > limit {
			if isNormal = index < len(trials)-10; t.ended.After(since) {
				since = t.ended
			}
		}
	}
	return since, isNormal
}

// awaitShortQueues waits until the controllers of one of these masters have started, and few keys are left in their queues.
func awaitShortQueues(masters ...string) {
	var clients []*client
	for range masters {
		clients = append(clients, newClient(context.Background(), issue("admin", "system:masters")))
	}
	for ; ; time.Sleep(250 * time.Millisecond) {
		for index, c := range clients {
			c.server.Store(&masters[index])
			_, metrics := c.try("GET", "/metrics", "")
			if total(metrics, "workqueue_adds_total") > 0 && total(metrics, "workqueue_depth") < 100 {
				return
			}
		}
	}
}

// total returns the sum of all series of a metric that has labels.
func total(metrics []byte, name string) (sum float64) {
	for line := range strings.Lines(string(metrics)) {
		if strings.HasPrefix(line, name+"{") {
			sum += number(after([]byte(line), "} "))
		}
	}
	return sum
}
