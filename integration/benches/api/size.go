// Ours alone: memory under load and after it, and a large cluster.
package main

import (
	"crypto/tls"
	"fmt"
	"log"
	"syscall"
	"time"
)

// rest is longer than parsed objects are kept.
const rest = 70 * time.Second

func (s *server) largestMiB() float64 {
	_, largest := s.heapMiB()
	return largest
}

// aroundLoad returns the MiB of the largest master before ten seconds of patches, at their end, and after a rest.
func (s *server) aroundLoad() []float64 {
	k, before := pods(0, false), s.largestMiB()
	for path, begin := s.namespace(k), time.Now(); time.Since(begin) < 10*time.Second; {
		s.load(verbs["patch"], k, path, 16)
	}
	loaded := s.largestMiB()
	<-time.After(rest)
	return []float64{before, loaded, s.largestMiB()}
}

// restart kills processes, and returns the seconds until an object can be read at the host. They include the supervisor's pause.
func (s *server) restart(pids []int, host, path string) float64 {
	for _, pid := range pids {
		must(0, syscall.Kill(pid, syscall.SIGKILL))
	}
	begin, answer := time.Now(), make([]byte, len("HTTP/1.1 200"))
	for due := time.Tick(20 * time.Millisecond); string(answer) != "HTTP/1.1 200"; <-due {
		if time.Since(begin) > time.Minute {
			log.Fatal(host, " is not back")
		}
		if socket, err := tls.Dial("tcp", host, s.tls); err == nil {
			fmt.Fprintf(socket, "GET %s HTTP/1.1\r\nHost: %s\r\n\r\n", path, host)
			socket.Read(answer)
			socket.Close()
		}
	}
	return time.Since(begin).Seconds()
}

func sizes() {
	s := servers[0]
	if title := "memory of the largest master before / after 10 s of patches / 70 s later, MiB"; wanted(title) {
		printRow(title, result{ours: s.aroundLoad()})
	}
	if title := "100,000 Pods on 100 nodes: the largest master, MiB / one killed until it answers / all three, s"; wanted(title) {
		k := pods(0, true)
		path := s.namespace(k)
		s.addNodes()
		s.fill(k, path, 100_000)
		settle()
		memory, one := s.largestMiB(), s.restart(s.pids()[2:3], *third, path+"/o-100000")
		printRow(title, result{ours: []float64{memory, one, s.restart(s.pids()[:3], s.host, path+"/o-100000")}})
	}
}
