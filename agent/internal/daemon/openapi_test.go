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
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
)

// An apiChecker sends requests to an agent, and validates them and their responses with the OpenAPI file.
type apiChecker struct {
	t      *testing.T
	client *http.Client
	router routers.Router
	unused map[string]bool // the IDs of the operations that have not been called
}

func newAPIChecker(t *testing.T, socket string) *apiChecker {
	spec, err := openapi3.NewLoader().LoadFromFile("../../../ctl/manual/openapi.yaml")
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
	}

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
	return &apiChecker{t: t, client: client, router: router, unused: unused}
}

// call makes a request such as "GET /v1/status", which must have the given status. It returns the fields of the
// response, if that is an object.
func (c *apiChecker) call(status int, line, body string) (fields map[string]any) {
	t := c.t
	t.Helper()
	method, target, _ := strings.Cut(line, " ")
	request, err := http.NewRequestWithContext(t.Context(), method, "http://localhost"+target, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}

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
