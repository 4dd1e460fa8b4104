package logsearch

import (
	"strings"
	"testing"
)

func TestPeerResponseContainsOnlyAddressesAndTimes(t *testing.T) {
	inputs := writeLogInput(t, sampleLogs["postfix"])
	response := AnswerPeerSearch(t.Context(), inputs, []byte(`{"domain": "partner.example"}`))
	found, err := parseResponse(response, "mx2", &Query{})
	if err != nil {
		t.Fatalf("parseResponse(%s): %v", response, err)
	}

	if len(found.Sources) != 2 {
		t.Errorf("Sources = %+v, want 2", found.Sources)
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

	for _, request := range []string{``, `{}`, `{"domain": "a b"}`, `{"domain": "news@partner.example"}`} {
		response := AnswerPeerSearch(t.Context(), inputs, []byte(request))
		if found, err := parseResponse(response, "mx2", &Query{}); err == nil || len(found.Sources) > 0 {
			t.Errorf("request %q: got %+v, %v; want only an error", request, found, err)
		}
	}
}
