// A low-overhead HTTP client for the server under test, and readings of the CPU and memory of the server's processes.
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

// newServer parses an argument of the form KUBECONFIG:PID_FILE,PID_FILE.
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
	// The certificate is not verified, because both servers listen on loopback and `run` has just started them.
	s := &server{host: strings.TrimPrefix(config.Clusters[0].Cluster.Server, "https://"), tls: &tls.Config{InsecureSkipVerify: true}}
	if user := config.Users[0].User; user.Token != "" {
		s.credentials = "Bearer " + user.Token
	} else {
		s.tls.Certificates = []tls.Certificate{must(tls.X509KeyPair(user.Certificate, user.Key))}
	}
	s.pidFiles = strings.Split(pids, ",")
	return s
}

// authorizationLine returns the header with the client's token, or nothing if the client uses a certificate.
func (s *server) authorizationLine() string {
	if s.credentials == "" {
		return ""
	}
	return "Authorization: " + s.credentials + "\r\n"
}

func (s *server) pids() (pids []int) {
	for _, file := range s.pidFiles {
		pids = append(pids, must(strconv.Atoi(strings.Fields(string(must(os.ReadFile(file))))[0])))
	}
	return pids
}

// cpu returns the total CPU time of the server's processes. Spec: clock_getcpuclockid(3).
func (s *server) cpu() (used time.Duration) {
	for _, pid := range s.pids() {
		var clock syscall.Timespec
		if _, _, failure := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&clock)), 0); failure != 0 {
			log.Fatal("process ", pid, " has exited")
		}
		used += time.Duration(clock.Nano())
	}
	return used
}

// heapMiB returns the anonymous memory of all the server's processes together, and that of the largest process.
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
	server            *server
	reader            *bufio.Reader
	request, response bytes.Buffer
}

func (s *server) connect() *connection {
	socket := must(tls.Dial("tcp", s.host, s.tls))
	return &connection{Conn: socket, server: s, reader: bufio.NewReaderSize(socket, 32<<10)}
}

// open sends a request and returns once the response headers have arrived.
// media is sent as Content-Type if there is a body, and as Accept otherwise.
func (c *connection) open(method, path, media string, body []byte) *http.Response {
	c.request.Reset()
	header := "Content-Type"
	if body == nil {
		header = "Accept"
	}
	fmt.Fprintf(&c.request, "%s %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: bench\r\n%s: %s\r\nContent-Length: %d\r\n", method, path, c.server.host, header, media, len(body))
	c.request.WriteString(c.server.authorizationLine())
	c.request.WriteString("\r\n")
	c.request.Write(body)
	must(c.Write(c.request.Bytes()))
	response := must(http.ReadResponse(c.reader, nil))
	if response.StatusCode/100 != 2 {
		log.Fatalf("%s %s%s: %s", method, c.server.host, path, must(io.ReadAll(response.Body)))
	}
	return response
}

// call sends a request and returns the response body, which is valid until the next call.
func (c *connection) call(method, path, media string, body []byte) []byte {
	return c.readBody(c.open(method, path, media, body))
}

func (c *connection) readBody(response *http.Response) []byte {
	c.response.Reset()
	must(c.response.ReadFrom(response.Body))
	return c.response.Bytes()
}
