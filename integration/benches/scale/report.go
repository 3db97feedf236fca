// Collects and prints the measurements of each phase.

package main

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var (
	retries, rejections, watchedBytes, lostByLoad atomic.Int64
	current                                       struct {
		sync.Mutex
		began       time.Time
		cpu, ownCPU float64
		latencies   map[string][]time.Duration
	}
)

func record(series string, began time.Time) {
	current.Lock()
	defer current.Unlock()
	current.latencies[series] = append(current.latencies[series], time.Since(began))
}

func rejected(method, path string, response []byte) {
	if rejections.Add(1) == 1 {
		note("%s %s was rejected: %s", method, path, field(response, "message"))
	}
}

func note(format string, values ...any) { fmt.Printf("  "+format+"\n", values...) }

func number(text []byte) (value float64) {
	fmt.Sscan(string(text), &value)
	return value
}

func metric(name string) float64 {
	_, text := admin.call("metrics", "GET", "/metrics", "")
	return number(after(text, "\n"+name+" "))
}

func cpuSeconds(pid int) float64 {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	fields := strings.Fields(string(after(stat, ") ")))
	if len(fields) < 13 {
		return 0
	}
	return (number([]byte(fields[11])) + number([]byte(fields[12]))) / 100
}

// usage returns the CPU seconds and the resident MiB of the control plane, and the memory of each process as text.
func usage() (cpu, memory float64, each []string) {
	for name, command := range processes.Range {
		pid := command.(*exec.Cmd).Process.Pid
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		resident, peak := number(after(status, "VmRSS:"))/1024, number(after(status, "VmHWM:"))/1024
		cpu, memory = cpu+cpuSeconds(pid), memory+resident
		each = append(each, fmt.Sprintf("%s %.0f (peak %.0f)", name, resident, peak))
	}
	slices.Sort(each)
	return
}

// phase measures a step, and then collects this program's garbage.
func phase(name string, run func()) {
	measure(name, run)
	runtime.GC()
}

func measure(name string, run func()) {
	fmt.Println(name)
	current.Lock()
	current.began, current.latencies = time.Now(), map[string][]time.Duration{}
	current.cpu, _, _ = usage()
	current.ownCPU = cpuSeconds(os.Getpid())
	current.Unlock()
	run()
	report()
}

func report() {
	current.Lock()
	defer current.Unlock()
	seconds := time.Since(current.began).Seconds()
	cpu, memory, each := usage()
	note("%.1f s; CPU in %% of a core: control plane %.1f, benchmark %.0f; MiB: %.0f = %s", seconds,
		100*(cpu-current.cpu)/seconds, 100*(cpuSeconds(os.Getpid())-current.ownCPU)/seconds,
		memory, strings.Join(each, " + "))
	var parts []string
	for _, series := range slices.Sorted(maps.Keys(current.latencies)) {
		all := current.latencies[series]
		slices.Sort(all)
		at := func(percent int) float64 { return all[len(all)*percent/100].Seconds() * 1000 }
		parts = append(parts, fmt.Sprintf("%s %.0f/%.0f (%d)", series, at(50), at(99), len(all)))
	}
	note("p50/p99 in ms (count): %s", strings.Join(parts, ", "))
	note("pods started so far %d, nodes lost by load %d, retries %d, rejections %d, KiB to cluster watchers %d",
		startedPods.Load(), lostByLoad.Swap(0), retries.Swap(0), rejections.Swap(0), watchedBytes.Swap(0)>>10)
}
