// Benchmarks of single objects. Each connection waits for a response before it sends its next request.
package main

import (
	"bytes"
	"fmt"
	"log"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// An operation sends one request for the connection's own object. last is the previous response body.
type operation func(c *connection, k kind, path, name string, last []byte) []byte

var operations = map[string]operation{
	"create": func(c *connection, k kind, path, _ string, _ []byte) []byte {
		return c.call("POST", path, plain, k.body(fmt.Sprint("o-", next()), 0, 0))
	},
	"update": func(c *connection, _ kind, path, name string, last []byte) []byte {
		copy(last[bytes.Index(last, []byte(`"turn":"`))+len(`"turn":"`):], fmt.Sprintf("%09d", next()))
		return c.call("PUT", path+"/"+name, plain, last)
	},
	"patch": func(c *connection, _ kind, path, name string, _ []byte) []byte {
		return c.call("PATCH", path+"/"+name, "application/merge-patch+json", fmt.Appendf(nil, `{"metadata":{"labels":{"turn":"%09d"}}}`, next()))
	},
	"apply": func(c *connection, k kind, path, name string, _ []byte) []byte {
		return c.call("PATCH", path+"/"+name+"?fieldManager=bench&force=true", applied, k.body(name, 0, next()))
	},
	"get": func(c *connection, _ kind, path, name string, _ []byte) []byte {
		return c.call("GET", path+"/"+name, plain, nil)
	},
}

func together(count int, work func(number int)) {
	var all sync.WaitGroup
	for number := range count {
		all.Go(func() { work(number) })
	}
	all.Wait()
}

// load returns the requests per second, the p99 latency in ms, and the server's CPU time per request in ms.
func (s *server) load(do operation, k kind, path string, clients int) []float64 {
	connections, names, times := make([]*connection, clients), make([]string, clients), make([][]time.Duration, clients)
	together(clients, func(at int) {
		connections[at], names[at] = s.connect(), fmt.Sprint("own-", next())
		connections[at].call("POST", path, plain, k.body(names[at], 0, 0))
	})
	begin, before := time.Now(), s.cpu()
	together(clients, func(at int) {
		c := connections[at]
		defer c.Close()
		for last, now := c.response.Bytes(), begin; now.Sub(begin) < *duration; now = time.Now() {
			last = do(c, k, path, names[at], last)
			times[at] = append(times[at], time.Since(now))
		}
	})
	took, used, all := time.Since(begin), s.cpu()-before, slices.Concat(times...)
	slices.Sort(all)
	return []float64{float64(len(all)) / took.Seconds(), ms(all[len(all)*99/100]), ms(used) / float64(len(all))}
}

func ms(time time.Duration) float64 { return time.Seconds() * 1000 }

func connectionCounts() (all []int) {
	for word := range strings.SplitSeq(*counts, ",") {
		count, err := strconv.Atoi(word)
		if err != nil || count < 1 {
			log.Fatal("-connections must be positive numbers with commas between them, and not ", *counts)
		}
		all = append(all, count)
	}
	return all
}

func requests() {
	printHeader("Request", "Connections", "Trierarch, requests/s", "Rate ratio", "p99 ratio", "CPU ratio")
	for _, k := range []kind{configMaps, pods(0, false)} {
		paths := each(func(s *server) string { return s.namespace(k) })
		for _, name := range []string{"create", "update", "patch", "apply", "get"} {
			if title := name + " " + k.title; wanted(title) {
				for _, clients := range connectionCounts() {
					printLoad(title, clients, measure(func(s *server) []float64 { return s.load(operations[name], k, paths[s], clients) }))
				}
			}
		}
	}
	if title := "patch a Pod of 30 KB with 10 watchers"; wanted(title) {
		large := pods(len(filler), false)
		printLoad(title, 16, measure(func(s *server) []float64 {
			path := s.namespace(large)
			defer s.watchers(path, 10).close()
			return s.load(operations["patch"], large, path, 16)
		}))
	}
}

func printLoad(title string, clients int, r result) {
	printCells(title, fmt.Sprint(clients), cell("%.0f", r.ours, 0), r.ratio(0, true), r.ratio(1, false), r.ratio(2, false))
}
