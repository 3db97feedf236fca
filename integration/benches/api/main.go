// Sends the same requests to Trierarch and to kube-apiserver in turns, and prints tables for docs/PERFORMANCE.md.
// The scripts `run` and `scheduler` start the servers and this program.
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
	duration = flag.Duration("time", time.Second, "duration of one round")
	rounds   = flag.Int("rounds", 5, "number of rounds; the median is reported")
	rows     = flag.String("rows", "", "regular expression that selects rows by title (default: all rows)")
	counts   = flag.String("connections", "1,16,64", "numbers of connections for the requests to single objects")
	user     = flag.Bool("user", false, "send the requests as an ordinary user instead of an administrator")
	verbose  = flag.Bool("verbose", false, "print the measurements behind each ratio")
	schedule = flag.String("schedule", "", "scheduler workload to run instead of the API benchmarks")
	third    = flag.String("third", "", "address and port of Trierarch's third master, which the restart benchmark kills")
	started  = time.Now()
	// servers holds Trierarch, followed by Kubernetes if it is measured.
	servers []*server
)

func main() {
	flag.Parse()
	for _, argument := range flag.Args() {
		servers = append(servers, newServer(argument))
	}
	if *user {
		for _, s := range servers {
			s.becomeOrdinaryUser()
		}
	}
	if *schedule != "" {
		scheduling(*schedule)
		return
	}
	// Measure idle watchers first and only once. Otherwise the server would reuse or release memory from earlier load
	// during the measurement.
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

// A result holds the median of each measured value, for Trierarch (ours) and for Kubernetes (theirs).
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

// settle waits up to two seconds until both servers have finished the work of the previous round.
func settle() {
	used := func() (all time.Duration) {
		for _, s := range servers {
			all += s.cpu()
		}
		return all
	}
	const interval = 50 * time.Millisecond
	for range 40 {
		before := used()
		if <-time.After(interval); used()-before < interval/10 {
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

// ratio formats how many times better Trierarch is, or returns "" if Kubernetes was not measured.
func (r result) ratio(at int, moreIsBetter bool) string {
	switch {
	case r.theirs == nil:
		return ""
	case moreIsBetter:
		return fmt.Sprintf("%.1fx", r.ours[at]/r.theirs[at])
	}
	return fmt.Sprintf("%.1fx", r.theirs[at]/r.ours[at])
}

// cell formats one value for a table, or returns "" if the values were not measured.
func cell(format string, values []float64, at int) string {
	if values == nil {
		return ""
	}
	return fmt.Sprintf(format, values[at])
}

func printCells(cells ...string) { fmt.Println("|", strings.Join(cells, " | "), "|") }

// printHeader starts a Markdown table.
func printHeader(columns ...string) {
	fmt.Println()
	printCells(columns...)
	fmt.Println("|" + strings.Repeat("---|", len(columns)))
}

// printRow prints a comparison of one value for which lower is better.
func printRow(title string, r result) {
	printCells(title, cell("%.1f", r.ours, 0), cell("%.1f", r.theirs, 0), r.ratio(0, false))
}
