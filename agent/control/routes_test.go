package control

import (
	"net/http"
	"testing"
)

// A stoppedAgent hides all methods that need a running agent.
type stoppedAgent struct{ OfflineAgent }

func TestOfflineAgentHasOnlyOfflineRoutes(t *testing.T) {
	client := NewLocalClient(stoppedAgent{new(fakeAgent)})

	for target, want := range map[string]int{
		"/v1/list":                 http.StatusOK,
		"/v1/why?prefix=192.0.2.7": http.StatusOK,
		"/v1/status":               http.StatusNotFound,
		"/v1/watch":                http.StatusNotFound,
	} {
		wantStatus(t, "GET "+target, get(t, client, target), want)
	}
}

func TestOfflineAgentAllowlistsAddressesButNoNames(t *testing.T) {
	agent := new(fakeAgent)
	client := NewLocalClient(stoppedAgent{agent})

	for path, call := range map[string]string{"/v1/allow": "allow", "/v1/disallow": "disallow"} {
		err := client.Post(t.Context(), path, BlockRequest{Prefix: "192.0.2.7"}, new(Done))
		wantAccepted(t, "POST "+path+" with an address", agent, err, call+" 192.0.2.7/32")

		err = client.Post(t.Context(), path, BlockRequest{Prefix: "spf:example.org"}, new(Done))
		wantStatus(t, "POST "+path+" with a name", err, http.StatusNotImplemented)
	}
}
