// Single objects: writes and reads from connections that each wait for their answer.
package main

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"time"
)

// A verb does one request about the connection's own object. `last` is the answer before.
type verb func(c *connection, k kind, path, name string, last []byte) []byte

var verbs = map[string]verb{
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

// load returns requests a second, the p99 and the server's CPU for each, in ms.
func (s *server) load(do verb, k kind, path string, clients int) []float64 {
	connections, names, times := make([]*connection, clients), make([]string, clients), make([][]time.Duration, clients)
	together(clients, func(at int) {
		connections[at], names[at] = s.connect(), fmt.Sprint("own-", next())
		connections[at].call("POST", path, plain, k.body(names[at], 0, 0))
	})
	begin, before := time.Now(), s.cpu()
	together(clients, func(at int) {
		c := connections[at]
		defer c.Close()
		for last, now := c.answer.Bytes(), begin; now.Sub(begin) < *duration; now = time.Now() {
			last = do(c, k, path, names[at], last)
			times[at] = append(times[at], time.Since(now))
		}
	})
	took, used, all := time.Since(begin), s.cpu()-before, slices.Concat(times...)
	slices.Sort(all)
	return []float64{float64(len(all)) / took.Seconds(), ms(all[len(all)*99/100]), ms(used) / float64(len(all))}
}

func ms(time time.Duration) float64 { return time.Seconds() * 1000 }

func requests() {
	fmt.Print("| 1 / 16 / 64 connections | ours, per second | rate | p99 | CPU |\n|---|---|---|---|---|\n")
	for _, k := range []kind{configMaps, pods(0, false)} {
		paths := each(func(s *server) string { return s.namespace(k) })
		for _, name := range []string{"create", "update", "patch", "apply", "get"} {
			if title := name + " " + k.title; wanted(title) {
				var results []result
				for _, clients := range []int{1, 16, 64} {
					results = append(results, measure(func(s *server) []float64 { return s.load(verbs[name], k, paths[s], clients) }))
				}
				printLoads(title, results...)
			}
		}
	}
	if title := "patch a Pod of 30 KB with 10 watchers, 16 connections"; wanted(title) {
		large := pods(len(filler), false)
		printLoads(title, measure(func(s *server) []float64 {
			path := s.namespace(large)
			defer s.watchers(path, 10).close()
			return s.load(verbs["patch"], large, path, 16)
		}))
	}
}

func printLoads(title string, results ...result) {
	rates := joined(results, func(r result) string { return fmt.Sprintf("%.0f", r.ours[0]) })
	better := joined(results, func(r result) string { return r.ratio(0, true) })
	p99 := joined(results, func(r result) string { return r.ratio(1, false) })
	cpu := joined(results, func(r result) string { return r.ratio(2, false) })
	fmt.Printf("| %s | %s | %s | %s | %s |\n", title, rates, better, p99, cpu)
}
