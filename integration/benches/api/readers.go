// Many objects or many clients: lists, watches, and what else the server does meanwhile.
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

// watching counts the events that some watchers get.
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

// list returns the server's CPU for all pages of a list and the time until its first byte, in ms.
func (s *server) list(path, query, media string) []float64 {
	c := s.connect()
	defer c.Close()
	// the server ends its handshake after the client
	c.call("GET", "/version", plain, nil)
	begin, before := time.Now(), s.cpu()
	response := c.open("GET", path+"?"+query, media, nil)
	first := time.Since(begin)
	for {
		page := c.rest(response)
		token := continues.FindSubmatch(page[:min(len(page), 1000)])
		if token == nil {
			return []float64{ms(s.cpu() - before), ms(first)}
		}
		response = c.open("GET", path+"?"+query+"&continue="+url.QueryEscape(string(token[1])), media, nil)
	}
}

var continues = regexp.MustCompile(`"continue":"([^"]+)"`)

// fanOut returns the server's CPU for 1,000 events, in ms, when 1,000 watchers are offered 500 changes a second.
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
			verbs["create"](c, configMaps, path, "", nil)
			changes.Add(1)
		}
	})
	for due := time.Tick(10 * time.Millisecond); w.events.Load() < changes.Load()*1000; <-due {
		if time.Since(begin) > time.Minute {
			log.Fatal(s.host, ": watchers miss events")
		}
	}
	return []float64{ms(s.cpu()-before) / float64(changes.Load())}
}

// idleWatchers returns the MiB that 10,000 of them add. They share connections by HTTP/2, as client-go's do.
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
			log.Fatal(s.host, ": a watch got ", response.Status)
		}
	}
	after, _ := s.heapMiB()
	return []float64{after - before}
}

// reaction returns the ms from creating a Deployment until a watcher hears of its ReplicaSet, while 16 connections write.
func (s *server) reaction() []float64 {
	path, c, watcher := s.namespace(configMaps), s.connect(), s.connect()
	defer c.Close()
	defer watcher.Close()
	apps := "/apis/apps/v1" + path[len("/api/v1"):len(path)-len("configmaps")]
	events := watcher.open("GET", apps+"replicasets?watch=true", plain, nil).Body
	var took time.Duration
	together(2, func(part int) {
		if part == 0 {
			s.load(verbs["patch"], configMaps, path, 16)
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

const idleTitle = "10,000 idle watchers, MiB"

func readers(idle map[*server][]float64) {
	fmt.Print("\n| | ours | Kubernetes | ratio |\n|---|---|---|---|\n")
	if idle != nil {
		printRow(idleTitle, result{idle[servers[0]], idle[theirs()]})
	}
	if title := "a change told to 1,000 watchers, 500 a second: CPU, ms"; wanted(title) {
		printRow(title, measure((*server).fanOut))
	}
	if title := "a Deployment has its ReplicaSet while 16 connections write, ms"; wanted(title) {
		printRow(title, result{ours: measureOn(servers[:1], (*server).reaction).ours})
	}
	if wanted("list") {
		k := pods(0, true)
		paths := each(func(s *server) string { return s.namespace(k) })
		for _, s := range servers {
			s.addNodes()
			s.fill(k, paths[s], 10_000)
		}
		for _, form := range [][3]string{
			{"10,000 Pods as JSON: CPU / first byte, ms", "", plain},
			{"them as protobuf", "", "application/vnd.kubernetes.protobuf"},
			{"them as Table", "", plain + ";as=Table;v=v1;g=meta.k8s.io"},
			{"them by 500", "limit=500", plain},
			{"100 of them by label", "labelSelector=group%3D7", plain},
			{"100 of them by node", "fieldSelector=spec.nodeName%3Dnode-7", plain},
		} {
			printRow("list "+form[0], measure(func(s *server) []float64 { return s.list(paths[s], form[1], form[2]) }))
		}
	}
}
