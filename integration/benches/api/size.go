// Benchmarks of Trierarch only: memory during and after load, and memory and restart time with 100,000 Pods.
package main

import (
	"crypto/tls"
	"fmt"
	"log"
	"syscall"
	"time"
)

// cooldown is longer than the time for which a master caches parsed objects.
const cooldown = 70 * time.Second

func (s *server) largestMiB() float64 {
	_, largest := s.heapMiB()
	return largest
}

// aroundLoad returns the heap of the largest master in MiB: before 10 s of patches, after them, and after the cooldown.
func (s *server) aroundLoad() []float64 {
	k, before := pods(0, false), s.largestMiB()
	for path, begin := s.namespace(k), time.Now(); time.Since(begin) < 10*time.Second; {
		s.load(operations["patch"], k, path, 16)
	}
	loaded := s.largestMiB()
	<-time.After(cooldown)
	return []float64{before, loaded, s.largestMiB()}
}

// restart kills the processes and returns the seconds until host serves the object at path again.
// The time includes the supervisor's delay before it restarts a process.
func (s *server) restart(pids []int, host, path string) float64 {
	for _, pid := range pids {
		must(0, syscall.Kill(pid, syscall.SIGKILL))
	}
	begin, status := time.Now(), make([]byte, len("HTTP/1.1 200"))
	for due := time.Tick(20 * time.Millisecond); string(status) != "HTTP/1.1 200"; <-due {
		if time.Since(begin) > time.Minute {
			log.Fatal(host, " did not respond within a minute after it was killed")
		}
		if socket, err := tls.Dial("tcp", host, s.tls); err == nil {
			fmt.Fprintf(socket, "GET %s HTTP/1.1\r\nHost: %s\r\n%s\r\n", path, host, s.authorizationLine())
			socket.Read(status)
			socket.Close()
		}
	}
	return time.Since(begin).Seconds()
}

func sizes() {
	s := servers[0]
	printHeader("Measurement", "Trierarch")
	if title := "heap of the largest master"; wanted(title) {
		heap := s.aroundLoad()
		for at, when := range []string{"before the patches", "after 10 s of patches", "70 s after the patches"} {
			printCells(title+" "+when+", MiB", cell("%.0f", heap, at))
		}
	}
	if title := "100,000 Pods of 2.2 KB"; wanted(title) {
		k := pods(0, true)
		path := s.namespace(k)
		s.addNodes()
		s.fill(k, path, 100_000)
		settle()
		memory, one := s.largestMiB(), s.restart(s.pids()[2:3], *third, path+"/o-100000")
		all := s.restart(s.pids()[:3], s.host, path+"/o-100000")
		printCells(title+": heap of the largest master, MiB", fmt.Sprintf("%.0f", memory))
		printCells(title+": from killing one master until it responds, s", fmt.Sprintf("%.1f", one))
		printCells(title+": from killing all three masters until the API responds, s", fmt.Sprintf("%.1f", all))
	}
}
