package logsearch

import (
	"strings"
	"testing"
)

func TestPeerResponseContainsOnlyAddressesAndTimes(t *testing.T) {
	inputs := writeLogInput(t, sampleLogs["postfix"])
	response := AnswerPeerSearch(t.Context(), inputs, []byte(`{"domain": "partner.example"}`))
	found, err := parseResponse(response, "mx2", &Query{})
	if err != nil || len(found.Sources) != 2 || found.Accepted == nil || found.Accepted.Source.String() != "192.0.2.10" || found.Rejected == nil || !found.Complete {
		t.Errorf("%+v, %v", found, err)
	}
	if text := strings.ToLower(string(response)); strings.Contains(text, "@") || strings.Contains(text, "example") {
		t.Errorf("the response contains names: %s", response)
	}
	for _, request := range []string{``, `{}`, `{"domain": "a b"}`, `{"domain": "news@partner.example"}`} {
		if found, err := parseResponse(AnswerPeerSearch(t.Context(), inputs, []byte(request)), "mx2", &Query{}); err == nil || len(found.Sources) > 0 {
			t.Errorf("request %q: %+v, %v", request, found, err)
		}
	}
}
