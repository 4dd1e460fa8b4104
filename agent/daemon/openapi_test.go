package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/ops/abusereport"
)

// An apiChecker sends requests to an agent, and validates them and their responses with the OpenAPI file.
type apiChecker struct {
	t      *testing.T
	client *http.Client
	spec   *openapi3.T
	router routers.Router
	unused map[string]bool // the IDs of the operations that have not been called
}

func newAPIChecker(t *testing.T, socket string) *apiChecker {
	spec, err := openapi3.NewLoader().LoadFromFile("../../ctl/manual/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	router, err := legacy.NewRouter(spec) // also validates the file
	if err != nil {
		t.Fatal(err)
	}

	// The file permits the fields of later releases, but those of this release must all be described.
	for _, schema := range spec.Components.Schemas {
		schema.Value.WithoutAdditionalProperties()

		// An integer may exceed 2^53 only if its description says so.
		for _, field := range schema.Value.Properties {
			if field.Value.Type.Is("integer") && !strings.Contains(field.Value.Description, "2^53") {
				field.Value.WithMax(1 << 53)
			}
		}
	}

	openapi3filter.RegisterBodyDecoder("application/gzip", openapi3filter.FileBodyDecoder)

	unused := map[string]bool{}
	for _, item := range spec.Paths.Map() {
		for _, operation := range item.Operations() {
			unused[operation.OperationID] = true
		}
	}

	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial}}
	t.Cleanup(client.CloseIdleConnections)
	return &apiChecker{t: t, client: client, spec: spec, router: router, unused: unused}
}

// call makes a request such as "GET /v1/status", which must have the given status. It returns the fields of the
// response, if that is an object.
func (c *apiChecker) call(status int, line, body string) (fields map[string]any) {
	t := c.t
	t.Helper()
	request := c.newRequest(line, body)

	route, pathParams, err := c.router.FindRoute(request)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	delete(c.unused, route.Operation.OperationID)
	if described := route.Operation.RequestBody; described != nil {
		for mediaType := range described.Value.Content {
			request.Header.Set("Content-Type", mediaType)
		}
	}

	input := &openapi3filter.RequestValidationInput{
		Request:    request,
		PathParams: pathParams,
		Route:      route,
		Options:    &openapi3filter.Options{ExcludeRequestBody: !strings.HasPrefix(body, "{")},
	}
	if err := openapi3filter.ValidateRequest(t.Context(), input); err != nil {
		t.Errorf("%s: the request does not match the OpenAPI file: %v", line, err)
	}

	if strings.HasPrefix(body, "{") {
		c.checkRequiredFields(route, body)
	}

	response, err := c.client.Do(request)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	if response.StatusCode != status {
		t.Errorf("%s: status %d, want %d: %s", line, response.StatusCode, status, text)
	}

	err = openapi3filter.ValidateResponse(t.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: input,
		Status:                 response.StatusCode,
		Header:                 response.Header,
		Body:                   io.NopCloser(bytes.NewReader(text)),
	})
	if err != nil {
		t.Errorf("%s: the response does not match the OpenAPI file: %v", line, err)
	}

	_ = json.Unmarshal(text, &fields) // fails for an array
	return fields
}

// statusOf makes a request without validating it, and returns the status of the response.
func (c *apiChecker) statusOf(line, body string) int {
	c.t.Helper()
	response, err := c.client.Do(c.newRequest(line, body))
	if err != nil {
		c.t.Fatalf("%s: %v", line, err)
	}
	defer response.Body.Close()
	return response.StatusCode
}

func (c *apiChecker) newRequest(line, body string) *http.Request {
	t := c.t
	t.Helper()
	method, target, _ := strings.Cut(line, " ")
	request, err := http.NewRequestWithContext(t.Context(), method, "http://localhost"+target, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	return request
}

// checkRequiredFields checks that the agent rejects a valid body once any required field is removed.
func (c *apiChecker) checkRequiredFields(route *routers.Route, body string) {
	c.t.Helper()
	line := route.Method + " " + route.Path
	schema := route.Operation.RequestBody.Value.Content.Get("application/json").Schema.Value
	for _, name := range schema.Required {
		var fields map[string]any
		if err := json.Unmarshal([]byte(body), &fields); err != nil {
			c.t.Fatal(err)
		}
		delete(fields, name)
		incomplete, err := json.Marshal(fields)
		if err != nil {
			c.t.Fatal(err)
		}

		if status := c.statusOf(line, string(incomplete)); status/100 != 4 {
			c.t.Errorf("%s without the required field %q: status %d, want 4xx", line, name, status)
		}
	}
}

// ok is like call, for a request that must succeed.
func (c *apiChecker) ok(line, body string) map[string]any {
	c.t.Helper()
	return c.call(http.StatusOK, line, body)
}

// TestResponsesMatchOpenAPIFile calls every route of a cluster node that has blocks, senders and accounts.
func TestResponsesMatchOpenAPIFile(t *testing.T) {
	// This server stands in for the webhook and the Internet registries.
	remote := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(remote.Close)
	realBootstrap := abusereport.RDAPBootstrapURL
	abusereport.RDAPBootstrapURL = remote.URL
	t.Cleanup(func() { abusereport.RDAPBootstrapURL = realBootstrap })

	cluster := agenttest.NewCluster(t, Serve)
	cluster.Add("")
	node := cluster.NewNode(fmt.Sprintf(`blocked_page: https://mx.example.org/blocked/
report: {from: abuse@example.org}
notify: {webhook: %q, smtp: "127.0.0.1:1"}`, remote.URL))
	cfg := node.Config()
	cfg.DNS.Lists = []dnsbl.List{{Zone: "bl.example.net"}}
	cfg.DNS.OwnPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.9.25/32")}
	node.Serve(cfg)
	node.Await("the peer has joined", func() bool {
		s, err := node.TryStatus()
		return err == nil && s.Cluster != nil && s.Cluster.Alive == 1
	})

	node.AppendLog(time.Now().Format(time.RFC3339) + " mx postfix/submission/smtpd[7]: 4ZkR1z: " +
		"client=unknown[198.18.3.3], sasl_method=PLAIN, sasl_username=anna@example.org\n")
	node.Deliver("198.18.2.2", 3)
	node.LogDictionaryAttack("198.18.1.9", 20)
	node.Await("the attacker is blocked", func() bool { return len(node.Why("198.18.1.9").Entries) > 0 })

	api := newAPIChecker(t, node.Path("sock"))

	// Changes come first, so that the queries have more to show.
	api.ok("POST /v1/block", `{"prefix": "203.0.113.0/24", "for": "2h", "reason": "ticket 4711"}`)
	api.ok("POST /v1/allow", `{"prefix": "203.0.113.7"}`)
	api.ok("POST /v1/unblock", `{"prefixes": ["203.0.113.8"]}`)
	api.ok("POST /v1/orders", `{"kind": "block", "prefix": "198.51.100.1/32"}`)
	api.ok("PUT /v1/feeds/own?for=1h&reason=test", "198.18.7.0/24\n")
	api.ok("POST /v1/watch/failure", `{"program": "nft.sh", "error": "exit status 1"}`)
	api.ok("POST /v1/complain?address=198.18.2.2&reporter=anna", "")
	api.ok("POST /v1/notify/test", "")

	for _, query := range []string{
		"status", "list?all=1", "groups?by=net", "why?prefix=198.18.1.9", "why?prefix=198.18.2.2&local=1",
		"why?prefix=198.18.7.1", "lookup?address=198.18.1.9", "writers?prefix=198.18.0.0/16", "summary", "top?newest=5",
		"history", "watch?wait=0&program=test", "feeds", "peers", "cluster/keys", "accounts",
		"accounts?login=anna@example.org", "reputation", "reputation?address=198.18.9.25", "policy",
		"audit?all=1&limit=2&since=2020-01-01T00:00:00Z", "backup",
	} {
		api.ok("GET /v1/"+query, "")
	}
	api.ok("POST /v1/ask", `{"text": "198.18.1.9"}`)
	api.ok("POST /v1/ask", `{"text": "anna@example.org"}`)
	draft := api.ok("GET /v1/report?address=198.18.1.9&to=abuse@example.net", "")

	// These are the requests of the self-service page.
	api.ok("POST /v1/policy/message", `{"text": "connect to mx.example.org[192.0.2.25]:25: Connection timed out"}`)
	api.ok("POST /v1/policy/visitor", `{"address": "198.18.1.9"}`)
	token := fmt.Sprintf(`{"token": %q}`, path.Base(node.Why("198.18.1.9").Page))
	api.ok("POST /v1/own-block", token)
	api.ok("POST /v1/own-block/check", token)
	api.ok("POST /v1/own-block/end", token)

	// These fail on this node, so only their requests and their errors are validated.
	api.call(http.StatusBadGateway, "POST /v1/report", fmt.Sprintf(`{"draft": %q}`, draft["draft"]))
	api.call(http.StatusConflict, "POST /v1/report/spam", "Subject: no trace\n\n")
	api.call(http.StatusConflict, "POST /v1/as", `{"as": 64496}`)
	api.call(http.StatusConflict, "POST /v1/feeds/own/accept", "")
	api.call(http.StatusNotFound, "POST /v1/cluster/key", `{"do": "use", "id": "00000000"}`)
	api.call(http.StatusNotFound, "POST /v1/accounts/clear", `{"login": "anna@example.org", "was_him": true}`)

	api.call(http.StatusNotFound, "POST /v1/accounts/lock", `{"login": "nobody@example.org"}`)
	api.ok("POST /v1/accounts/lock", `{"login": "anna@example.org", "force": true}`)
	api.ok("POST /v1/accounts/clear", `{"login": "anna@example.org", "since": "4d"}`)
	api.ok("POST /v1/accounts/forget", `{"login": "anna@example.org"}`)
	api.ok("POST /v1/origin", `{"do": "suspend", "node": "mx1"}`)
	api.ok("POST /v1/disallow", `{"prefix": "203.0.113.7"}`)
	api.ok("DELETE /v1/feeds/own", "")
	api.ok("POST /v1/off", `{"reason": "test"}`)
	api.ok("POST /v1/on", `{}`)

	for id := range api.unused {
		t.Errorf("the operation %s was not called, want a request for every route", id)
	}
}

// TestEmptyAgentMatchesOpenAPIFile queries an agent that has no peers and has read no log line.
func TestEmptyAgentMatchesOpenAPIFile(t *testing.T) {
	node := agenttest.Standalone(t, Serve, "blocked_page: https://mx.example.org/blocked/")
	api := newAPIChecker(t, node.Path("sock"))

	for _, query := range []string{
		"status", "list", "groups?by=net", "why?prefix=198.18.1.9", "why?prefix=198.18.1.0/24",
		"lookup?address=198.18.1.9", "writers?prefix=198.18.0.0/16", "summary", "top?newest=5", "history",
		"watch?wait=0", "feeds", "peers", "accounts", "policy", "audit",
	} {
		api.ok("GET /v1/"+query, "")
	}
	api.call(http.StatusConflict, "GET /v1/cluster/keys", "")
	api.call(http.StatusNotFound, "GET /v1/reputation", "")

	api.ok("POST /v1/ask", `{"text": "anna@example.org"}`)
	api.ok("POST /v1/policy/visitor", `{"address": "198.18.1.9"}`)
	api.ok("POST /v1/policy/message", `{}`)
	api.ok("POST /v1/watch/failure", `{}`)
	api.ok("POST /v1/unblock", `{"all": true}`)
	api.call(http.StatusNotFound, "POST /v1/accounts/clear", `{"login": "anna@example.org"}`)
}

// TestEnumerationsMatchOpenAPIFile sends the values of all enumerations in each of them. The agent must report a bad
// request for exactly those that the OpenAPI file does not list there.
func TestEnumerationsMatchOpenAPIFile(t *testing.T) {
	node := agenttest.Standalone(t, Serve, "")
	api := newAPIChecker(t, node.Path("sock"))
	field := func(schema, name string) []any {
		return api.spec.Components.Schemas[schema].Value.Properties[name].Value.Enum
	}
	param := func(path, name string) []any {
		return api.spec.Paths.Value(path).Get.Parameters.GetByInAndName("query", name).Schema.Value.Enum
	}

	tests := []struct {
		line, body string // $ stands for the value
		enum       []any
	}{
		{"GET /v1/list?kind=$", "", param("/v1/list", "kind")},
		{"GET /v1/list?cause=$", "", param("/v1/list", "cause")},
		{"GET /v1/groups?by=$", "", param("/v1/groups", "by")},
		{"GET /v1/groups?by=net&sort=$", "", param("/v1/groups", "sort")},
		{"POST /v1/unblock", `{"cause": "$"}`, field("UnblockRequest", "cause")},
		{"POST /v1/orders", `{"kind": "$", "prefix": "198.18.1.1/32"}`, field("Order", "kind")},
		{"POST /v1/orders", `{"kind": "block", "prefix": "198.18.1.2/32", "scope": "$"}`, field("Order", "scope")},
		{"POST /v1/origin", `{"do": "$", "node": "mx2"}`, field("OriginRequest", "do")},
		{"POST /v1/cluster/key", `{"do": "$", "id": "00000000"}`, field("KeyRequest", "do")},
	}
	values := []any{"other", "submission"}
	for _, tt := range tests {
		values = append(values, tt.enum...)
	}

	for _, tt := range tests {
		for _, value := range values {
			line := strings.Replace(tt.line, "$", value.(string), 1)
			body := strings.Replace(tt.body, "$", value.(string), 1)
			if value == "add" { // this action takes a key instead of an ID
				body = strings.Replace(body, `"id"`, `"key"`, 1)
			}

			isAccepted := api.statusOf(line, body) != http.StatusBadRequest
			if want := slices.Contains(tt.enum, value); isAccepted != want {
				t.Errorf("%s %s: the value is accepted: %t, want %t", line, body, isAccepted, want)
			}
		}
	}
}
