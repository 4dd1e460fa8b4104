package logsearch

import (
	"strings"
	"testing"
)

// In the sample log, the host partner delivers a message for partner.example, and a second host is rejected. A peer
// that asks about the domain must learn that, but no name or email address.
func TestPeerResponseContainsOnlyAddressesAndTimes(t *testing.T) {
	inputs := writeLogInput(t, sampleLogs["postfix"])
	response := AnswerPeerSearch(t.Context(), inputs, []byte(`{"domain": "partner.example"}`))
	found, err := parseResponse(response, "mx2", &Query{})
	if err != nil {
		t.Fatalf("parseResponse(%s): %v", response, err)
	}

	if len(found.Sources) != 2 {
		t.Errorf("Sources = %+v, want the two hosts", found.Sources)
	}
	if found.Accepted == nil || found.Accepted.Source != partner {
		t.Errorf("Accepted = %+v, want a message from %s", found.Accepted, partner)
	}
	if found.Rejected == nil {
		t.Error("Rejected = nil, want a rejection")
	}
	if !found.Complete {
		t.Error("Complete = false, want true")
	}
	if text := strings.ToLower(string(response)); strings.Contains(text, "@") || strings.Contains(text, "example") {
		t.Errorf("got the response %s, want one without names", response)
	}
}

func TestPeerSearchRejectsInvalidRequests(t *testing.T) {
	inputs := writeLogInput(t, sampleLogs["postfix"])
	for _, request := range []string{``, `{}`, `{"domain": "a b"}`, `{"domain": "news@partner.example"}`} {
		response := AnswerPeerSearch(t.Context(), inputs, []byte(request))
		found, err := parseResponse(response, "mx2", &Query{})
		if err == nil || len(found.Sources) > 0 {
			t.Errorf("request %q: got %+v, %v; want only an error", request, found, err)
		}
	}
}
