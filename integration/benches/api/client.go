// One server as the benchmark sees it: connections that cost the client little, and the CPU and memory of its processes.
package main

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

type server struct {
	host, credentials string
	tls               *tls.Config
	pidFiles          []string
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// newServer reads KUBECONFIG:PID_FILE,PID_FILE.
func newServer(argument string) *server {
	path, pids, _ := strings.Cut(argument, ":")
	var config struct {
		Clusters []struct{ Cluster struct{ Server string } }
		Users    []struct {
			User struct {
				Certificate []byte `json:"client-certificate-data"`
				Key         []byte `json:"client-key-data"`
				Token       string
			}
		}
	}
	text := must(exec.Command("kubectl", "--kubeconfig", path, "config", "view", "--raw", "--flatten", "--minify", "-o", "json").Output())
	must(0, json.Unmarshal(text, &config))
	// both listen on loopback, and were just started by `run`
	s := &server{host: strings.TrimPrefix(config.Clusters[0].Cluster.Server, "https://"), tls: &tls.Config{InsecureSkipVerify: true}}
	if user := config.Users[0].User; user.Token != "" {
		s.credentials = "Bearer " + user.Token
	} else {
		s.tls.Certificates = []tls.Certificate{must(tls.X509KeyPair(user.Certificate, user.Key))}
	}
	s.pidFiles = strings.Split(pids, ",")
	return s
}

func (s *server) pids() (pids []int) {
	for _, file := range s.pidFiles {
		pids = append(pids, must(strconv.Atoi(strings.Fields(string(must(os.ReadFile(file))))[0])))
	}
	return pids
}

// cpu is what all its processes have used. Spec: clock_getcpuclockid(3).
func (s *server) cpu() (used time.Duration) {
	for _, pid := range s.pids() {
		var clock syscall.Timespec
		if _, _, failure := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&clock)), 0); failure != 0 {
			log.Fatal("process ", pid, " has ended")
		}
		used += time.Duration(clock.Nano())
	}
	return used
}

// heapMiB is the anonymous memory of all its processes, and that of the largest.
func (s *server) heapMiB() (all, largest float64) {
	for _, pid := range s.pids() {
		found := regexp.MustCompile(`RssAnon:\s+(\d+)`).FindSubmatch(must(os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))))
		own := must(strconv.ParseFloat(string(found[1]), 64)) / 1024
		all, largest = all+own, max(largest, own)
	}
	return all, largest
}

type connection struct {
	*tls.Conn
	server          *server
	reader          *bufio.Reader
	request, answer bytes.Buffer
}

func (s *server) connect() *connection {
	socket := must(tls.Dial("tcp", s.host, s.tls))
	return &connection{Conn: socket, server: s, reader: bufio.NewReaderSize(socket, 32<<10)}
}

// open sends a request, and returns when the head of its answer is there. `media` is the type of the body, or without one what is accepted.
func (c *connection) open(method, path, media string, body []byte) *http.Response {
	c.request.Reset()
	header := "Content-Type"
	if body == nil {
		header = "Accept"
	}
	fmt.Fprintf(&c.request, "%s %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: bench\r\n%s: %s\r\nContent-Length: %d\r\n", method, path, c.server.host, header, media, len(body))
	if c.server.credentials != "" {
		fmt.Fprintf(&c.request, "Authorization: %s\r\n", c.server.credentials)
	}
	c.request.WriteString("\r\n")
	c.request.Write(body)
	must(c.Write(c.request.Bytes()))
	response := must(http.ReadResponse(c.reader, nil))
	if response.StatusCode/100 != 2 {
		log.Fatalf("%s %s%s: %s", method, c.server.host, path, must(io.ReadAll(response.Body)))
	}
	return response
}

// call returns the answer, which is good until the next call.
func (c *connection) call(method, path, media string, body []byte) []byte {
	return c.rest(c.open(method, path, media, body))
}

func (c *connection) rest(response *http.Response) []byte {
	c.answer.Reset()
	must(c.answer.ReadFrom(response.Body))
	return c.answer.Bytes()
}
