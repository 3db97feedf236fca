// This file sends the inputs of each topic to the API server.

package main

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"log"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// A topic is a request into which each input is inserted: as $RAW, as the string $JSON, or escaped as $QUERY.
// In an input, $FF stands for a byte that is not UTF-8.
type topic struct {
	Name, Method, Path, ContentType, Body string
	// The JSON pointers that are compared after a success and after a failure. "names" means the names in a list.
	Result, Failure string `json:",omitempty"`
	inputs          generator
	intended        []difference
}

// A difference allows our status code for inputs that match a pattern and get their status code from Kubernetes.
// docs/manual/reference/input-formats.md gives the reasons.
type difference struct {
	pattern      string
	theirs, ours int
}

var client = http.Client{
	Timeout:   time.Minute,
	Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
}

func send(method, path, contentType, body string) (code int, value any) {
	request := must(http.NewRequest(method, *server+path, strings.NewReader(body)))
	request.Header = http.Header{"Authorization": {"Bearer " + *token}, "Content-Type": {contentType}}
	response, err := client.Do(request)
	if err != nil {
		log.Printf("%s %s %q: %v", method, path, body, err)
		return http.StatusInternalServerError, nil
	}
	defer response.Body.Close()
	decoder := json.NewDecoder(response.Body)
	decoder.UseNumber()
	_ = decoder.Decode(&value) // A response that is not JSON has no result.
	return response.StatusCode, value
}

func await(what string, condition func() bool) {
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatalf("timed out waiting for %s", what)
		}
	}
}

func lookUp(value any, pointer string) any {
	switch pointer {
	case "":
		return nil
	case "names":
		names := ""
		items, _ := lookUp(value, "/items").([]any)
		for _, item := range items {
			names += lookUp(item, "/metadata/name").(string)
		}
		return names
	}
	for _, key := range strings.Split(pointer, "/")[1:] {
		if items, isList := value.([]any); isList {
			value = items[must(strconv.Atoi(key))]
		} else {
			members, _ := value.(map[string]any)
			value = members[key]
		}
	}
	return value
}

func (t topic) send(input string) (int, any) {
	raw := strings.ReplaceAll(input, "$FF", "\xff")
	insert := strings.NewReplacer("$RAW", raw, "$JSON", toJSON(input), "$QUERY", url.QueryEscape(input)).Replace
	return send(t.Method, insert(t.Path), t.ContentType, insert(t.Body))
}

func (t topic) outcome(input string) []any {
	code, response := t.send(input)
	line := []any{input, code, lookUp(response, t.Failure)}
	if code < 300 {
		line[2] = lookUp(response, t.Result)
	}
	for _, rule := range t.intended {
		if rule.theirs == code && regexp.MustCompile(rule.pattern).MatchString(input) {
			return append(line, rule.ours)
		}
	}
	return line
}

func recordRequests() {
	write := recording("requests")
	for _, t := range topics() {
		reseed(t.Name)
		t.Method, t.ContentType = cmp.Or(t.Method, "POST"), cmp.Or(t.ContentType, "application/json")
		t.Body = strings.NewReplacer("\n\t", "", "\t", "").Replace(t.Body)
		write(t)
		for _, input := range t.inputs() {
			if t.Name != "setup" {
				write(t.outcome(input))
				continue
			}
			await(t.Path, func() bool {
				code, _ := t.send(input)
				return code == http.StatusCreated || code == http.StatusConflict
			})
			write([]any{input, http.StatusCreated, nil})
		}
	}
}
