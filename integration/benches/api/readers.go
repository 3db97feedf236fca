// Benchmarks with many objects or many clients: lists, watches, and controller latency under write load.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"regexp"
	"sync/atomic"
	"time"
)

// watching counts the events that a group of watchers receives.
type watching struct {
	ended       atomic.Bool
	connections []*connection
	events      atomic.Int64
}

func (s *server) watchers(path string, count int) *watching {
	return s.watchersOf(path+"?watch=true", count)
}

func (s *server) watchersOf(target string, count int) *watching {
	w := &watching{}
	for range count {
		c := s.connect()
		w.connections = append(w.connections, c)
		body := c.open("GET", target, plain, nil).Body
		go func() {
			defer w.ended.Store(true)
			buffer := make([]byte, 16<<10)
			for length, err := body.Read(buffer); err == nil; length, err = body.Read(buffer) {
				w.events.Add(int64(bytes.Count(buffer[:length], []byte("\n"))))
			}
		}()
	}
	return w
}

func (w *watching) close() {
	for _, c := range w.connections {
		c.Close()
	}
}

// list returns the server's CPU time for all pages of a list, and the time to the first byte, both in ms.
func (s *server) list(path, query, media string) []float64 {
	c := s.connect()
	defer c.Close()
	// The server finishes the TLS handshake after the client. This request keeps that work out of the measurement.
	c.call("GET", "/version", plain, nil)
	begin, before := time.Now(), s.cpu()
	response := c.open("GET", path+"?"+query, media, nil)
	first := time.Since(begin)
	for {
		page := c.readBody(response)
		token := continues.FindSubmatch(page[:min(len(page), 1000)])
		if token == nil {
			return []float64{ms(s.cpu() - before), ms(first)}
		}
		response = c.open("GET", path+"?"+query+"&continue="+url.QueryEscape(string(token[1])), media, nil)
	}
}

var continues = regexp.MustCompile(`"continue":"([^"]+)"`)

// fanOut returns the server's CPU time in ms to send one change to 1,000 watchers, at up to 500 changes per second.
func (s *server) fanOut() []float64 {
	path := s.namespace(configMaps)
	w := s.watchers(path, 1000)
	defer w.close()
	var changes atomic.Int64
	begin, before := time.Now(), s.cpu()
	together(10, func(int) {
		c := s.connect()
		defer c.Close()
		for due := time.Tick(time.Second / 50); time.Since(begin) < 2**duration; <-due {
			operations["create"](c, configMaps, path, "", nil)
			changes.Add(1)
		}
	})
	for due := time.Tick(10 * time.Millisecond); w.events.Load() < changes.Load()*1000; <-due {
		if time.Since(begin) > time.Minute {
			log.Fatal(s.host, ": the watchers did not receive all events within a minute")
		}
	}
	return []float64{ms(s.cpu()-before) / float64(changes.Load())}
}

// idleWatchers returns the heap in MiB that 10,000 idle watchers add. They share HTTP/2 connections, as in client-go.
func (s *server) idleWatchers() []float64 {
	path, transport := s.namespace(configMaps), &http.Transport{TLSClientConfig: s.tls.Clone(), ForceAttemptHTTP2: true}
	watches, end := context.WithCancel(context.Background())
	defer end()
	before, _ := s.heapMiB()
	for number := range 10_000 {
		request := must(http.NewRequestWithContext(watches, "GET", fmt.Sprint("https://", s.host, path, "?watch=true&fieldSelector=metadata.name%3Do-", number), nil))
		if s.credentials != "" {
			request.Header.Set("Authorization", s.credentials)
		}
		if response := must(transport.RoundTrip(request)); response.StatusCode != http.StatusOK {
			log.Fatal(s.host, ": a watch request failed with status ", response.Status)
		}
	}
	after, _ := s.heapMiB()
	return []float64{after - before}
}

// reaction returns the ms from creating a Deployment until a watcher sees its ReplicaSet, while 16 connections write.
func (s *server) reaction() []float64 {
	path, c, watcher := s.namespace(configMaps), s.connect(), s.connect()
	defer c.Close()
	defer watcher.Close()
	apps := "/apis/apps/v1" + path[len("/api/v1"):len(path)-len("configmaps")]
	events := watcher.open("GET", apps+"replicasets?watch=true", plain, nil).Body
	var took time.Duration
	together(2, func(part int) {
		if part == 0 {
			s.load(operations["patch"], configMaps, path, 16)
			return
		}
		<-time.After(*duration / 2)
		begin := time.Now()
		c.call("POST", apps+"deployments", plain, []byte(`{"metadata":{"name":"d"},"spec":{"replicas":0,"selector":{"matchLabels":{"a":"b"}},`+
			`"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"c","image":"i"}]}}}}`))
		must(events.Read(make([]byte, 1)))
		took = time.Since(begin)
	})
	return []float64{ms(took)}
}

// integration/release/dist selects rows by the first word of their titles.
const idleTitle = "10,000 idle watchers, before any load: added heap, MiB"

func readers(idle map[*server][]float64) {
	printHeader("Measurement", "Trierarch", "Kubernetes", "Ratio")
	if idle != nil {
		printRow(idleTitle, result{idle[servers[0]], idle[theirs()]})
	}
	if title := "a change sent to 1,000 watchers, at 500 changes/s: CPU, ms"; wanted(title) {
		printRow(title, measure((*server).fanOut))
	}
	if title := "a Deployment gets its ReplicaSet while 16 connections write: delay, ms"; wanted(title) {
		printRow(title, result{ours: measureOn(servers[:1], (*server).reaction).ours})
	}
	if wanted("list") {
		k := pods(0, true)
		paths := each(func(s *server) string { return s.namespace(k) })
		for _, s := range servers {
			s.addNodes()
			s.fill(k, paths[s], 10_000)
		}
		printHeader("List", "Trierarch CPU, ms", "Kubernetes CPU, ms", "CPU ratio", "Trierarch first byte, ms", "Kubernetes first byte, ms")
		for _, form := range [][3]string{
			{"10,000 Pods as JSON", "", plain},
			{"10,000 Pods as protobuf", "", "application/vnd.kubernetes.protobuf"},
			{"10,000 Pods as Table", "", plain + ";as=Table;v=v1;g=meta.k8s.io"},
			{"10,000 Pods in pages of 500", "limit=500", plain},
			{"100 of 10,000 Pods, selected by label", "labelSelector=group%3D7", plain},
			{"100 of 10,000 Pods, selected by node", "fieldSelector=spec.nodeName%3Dnode-7", plain},
		} {
			r := measure(func(s *server) []float64 { return s.list(paths[s], form[1], form[2]) })
			printCells(form[0], cell("%.1f", r.ours, 0), cell("%.1f", r.theirs, 0), r.ratio(0, false),
				cell("%.1f", r.ours, 1), cell("%.1f", r.theirs, 1))
		}
	}
}
