// The same requests to our API and to Kubernetes', in turns. `run` starts both. Prints the tables of docs/PERFORMANCE.md.
package main

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

var (
	duration = flag.Duration("time", time.Second, "of one round")
	rounds   = flag.Int("rounds", 5, "of which the median counts")
	rows     = flag.String("rows", "", "a regular expression on the titles of the rows")
	verbose  = flag.Bool("verbose", false, "print the figures behind each ratio")
	schedule = flag.String("schedule", "", "this workload of the scheduler in the place of all rows")
	third    = flag.String("third", "", "the address of our third master")
	started  = time.Now()
	// Ours, and Kubernetes if it takes part.
	servers []*server
)

func main() {
	flag.Parse()
	for _, argument := range flag.Args() {
		servers = append(servers, newServer(argument))
	}
	if *schedule != "" {
		scheduling(*schedule)
		return
	}
	// first, and once: memory that a load or other watchers left would be used again, or be given back meanwhile
	var idle map[*server][]float64
	if wanted(idleTitle) {
		idle = each((*server).idleWatchers)
	}
	requests()
	readers(idle)
	sizes()
}

func theirs() *server {
	if len(servers) < 2 {
		return nil
	}
	return servers[1]
}

func wanted(title string) bool { return regexp.MustCompile(*rows).MatchString(title) }

func each[T any](of func(*server) T) map[*server]T {
	found := map[*server]T{}
	for _, s := range servers {
		found[s] = of(s)
	}
	return found
}

// result has the medians of some figures.
type result struct{ ours, theirs []float64 }

func measure(round func(*server) []float64) result { return measureOn(servers, round) }

func measureOn(some []*server, round func(*server) []float64) result {
	var figures [2][][]float64
	for range *rounds {
		for at, s := range some {
			settle()
			figures[at] = append(figures[at], round(s))
		}
	}
	r := result{medians(figures[0]), medians(figures[1])}
	if *verbose {
		fmt.Printf("  %.3f\n", r)
	}
	return r
}

// settle waits, for two seconds at most, until neither server works on what came before.
func settle() {
	used := func() (all time.Duration) {
		for _, s := range servers {
			all += s.cpu()
		}
		return all
	}
	const look = 50 * time.Millisecond
	for range 40 {
		before := used()
		if <-time.After(look); used()-before < look/10 {
			return
		}
	}
}

func medians(rounds [][]float64) (middle []float64) {
	for at := 0; len(rounds) > 0 && at < len(rounds[0]); at++ {
		slices.SortFunc(rounds, func(a, b []float64) int { return slices.Compare(a[at:at+1], b[at:at+1]) })
		middle = append(middle, rounds[len(rounds)/2][at])
	}
	return middle
}

// ratio says how many times better ours is.
func (r result) ratio(at int, moreIsBetter bool) string {
	switch {
	case r.theirs == nil:
		return ""
	case moreIsBetter:
		return fmt.Sprintf("%.1fx", r.ours[at]/r.theirs[at])
	}
	return fmt.Sprintf("%.1fx", r.theirs[at]/r.ours[at])
}

func joined[T any](parts []T, text func(T) string) string {
	var texts []string
	for _, part := range parts {
		texts = append(texts, text(part))
	}
	return strings.Join(texts, " / ")
}

func figures(format string, of []float64) string {
	return joined(of, func(figure float64) string { return fmt.Sprintf(format, figure) })
}

// printRow is for figures of which less is better.
func printRow(title string, r result) {
	fmt.Printf("| %s | %s | %s | %s |\n", title, figures("%.1f", r.ours), figures("%.1f", r.theirs), r.ratio(0, false))
}
