// A minimal API client. It shares the CPU with the control plane, so it searches JSON for fields instead of parsing it.

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

// A client has one identity and one HTTP/2 connection. It moves to another master when the connection fails.
type client struct {
	ctx       context.Context
	transport *http.Transport
	server    atomic.Pointer[string]
}

func newClient(ctx context.Context, identity tls.Certificate) *client {
	c := &client{ctx: ctx, transport: &http.Transport{
		ForceAttemptHTTP2: true, DisableCompression: true, MaxConnsPerHost: 1,
		// The servers are this process's own children, on loopback.
		TLSClientConfig: &tls.Config{
			Certificates: []tls.Certificate{identity}, InsecureSkipVerify: true,
			CurvePreferences: []tls.CurveID{tls.X25519},
		},
	}}
	c.server.Store(&(*servers.Load())[0])
	return c
}

// withCancel returns a client that shares this client's connection, and a function that stops it.
func (c *client) withCancel() (*client, context.CancelFunc) {
	ctx, cancel := context.WithCancel(c.ctx)
	child := &client{ctx: ctx, transport: c.transport}
	child.server.Store(c.server.Load())
	return child, cancel
}

func (c *client) send(method, path, body string) *http.Response {
	server := c.server.Load()
	request := must(http.NewRequestWithContext(c.ctx, method, *server+path, strings.NewReader(body)))
	request.Header = http.Header{"User-Agent": {"trierarch-agent/simulated"}, "Content-Type": {"application/json"}}
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		all := *servers.Load()
		c.server.CompareAndSwap(server, &all[rand.N(len(all))])
	}
	return response
}

// try sends one request. The status is 0 if the connection fails.
func (c *client) try(method, path, body string) (int, []byte) {
	response := c.send(method, path, body)
	if response == nil {
		return 0, nil
	}
	defer response.Body.Close()
	buffer := bytes.NewBuffer(make([]byte, 0, max(response.ContentLength, 0)+bytes.MinRead))
	if _, err := buffer.ReadFrom(response.Body); err != nil {
		return 0, nil
	}
	return response.StatusCode, buffer.Bytes()
}

// call retries until the server accepts or rejects the request, and records the total time under the name series.
func (c *client) call(series, method, path, body string) (int, []byte) {
	began := time.Now()
	for delay := 100 * time.Millisecond; c.ctx.Err() == nil; delay = min(2*delay, 2*time.Second) {
		status, response := c.try(method, path, body)
		if status != 0 && status != 429 && status < 500 {
			record(series, began)
			if status >= 400 && status != 404 && status != 409 {
				rejected(method, path, response)
			}
			return status, response
		}
		retries.Add(1)
		time.Sleep(delay)
	}
	return 0, nil
}

func (c *client) write(method, path, body string) (int, []byte) {
	return c.call("write", method, path, body)
}

// follow watches a collection until the client stops. The path must end with "?" or "&". If the watch cannot resume,
// it starts again with an event for each existing object.
func (c *client) follow(path string, handle func(kind string, object []byte)) {
	c.followFrom(path, "", handle)
}

// followFrom is like follow, but starts after a resource version.
func (c *client) followFrom(path, version string, handle func(kind string, object []byte)) {
	for delay := 50 * time.Millisecond; c.ctx.Err() == nil; delay = min(2*delay, 2*time.Second) {
		query := "watch=1&allowWatchBookmarks=true&resourceVersion=" + version
		if version == "" {
			query += "&sendInitialEvents=true&resourceVersionMatch=NotOlderThan"
		}
		if response := c.send("GET", path+query, ""); response != nil {
			if response.StatusCode == 200 {
				version, delay = readEvents(response.Body, version, handle), 50*time.Millisecond
			} else {
				retries.Add(1)
			}
			response.Body.Close()
		}
		time.Sleep(delay)
	}
}

// readEvents returns the version from which to resume, or "" to start again.
func readEvents(body io.Reader, version string, handle func(string, []byte)) string {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, 4<<20)
	for lines.Scan() && lines.Err() == nil {
		line := lines.Bytes()
		// An event's type is its first or its last member.
		kind := field(line, "type")
		if !bytes.HasPrefix(line, []byte(`{"type"`)) {
			kind = field(line[max(0, len(line)-20):], "type")
		}
		if kind == "ERROR" {
			return ""
		}
		if kind == "BOOKMARK" || version != "" {
			version = field(line, "resourceVersion")
		}
		if kind != "BOOKMARK" {
			handle(kind, line)
		}
	}
	return version
}

// field returns the first string member with this name, at any depth.
func field(json []byte, name string) string {
	value, _, _ := bytes.Cut(after(json, name+`":"`), []byte(`"`))
	return string(value)
}

func after(json []byte, text string) []byte {
	_, rest, _ := bytes.Cut(json, []byte(text))
	return rest
}

func has(json []byte, text string) bool { return bytes.Contains(json, []byte(text)) }
