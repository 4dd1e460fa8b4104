package web

import (
	"context"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/control"
)

// measuringAgent answers every question with a statement about its length.
type measuringAgent struct{ *fakeAgent }

func (measuringAgent) Ask(_ context.Context, text string) (control.Answer, error) {
	answer := control.Answer{Result: control.ResultUnclear, Words: "The text is incomplete."}
	if len(text) > control.MaxAsk-utf8.UTFMax {
		answer.Words = "The text has reached the limit."
	} else if strings.HasSuffix(text, "last line") {
		answer.Words = "The text is complete."
	}
	return answer, nil
}

// The agent must get either the whole text, or one whose length shows that it was cut.
func TestAgentCanTellWhetherTextWasCut(t *testing.T) {
	socket, _ := runAgent(t, measuringAgent{newFakeAgent(t)})
	helpdesk := serveBehindProxy(t, socket, os.Getuid()).asUser(roleHelpdesk, "alice")

	const blanks = "          "
	for _, tt := range []struct{ text, want string }{
		{strings.Repeat("a", 100<<10) + " last line\r\n", "is complete"},
		{strings.Repeat("a", control.MaxAsk) + " last line", "has reached the limit"},
		{blanks + strings.Repeat("a", control.MaxAsk-len(blanks)), "has reached the limit"}, // cut by the browser
	} {
		response := helpdesk.post("/", url.Values{"text": {tt.text}})
		response.want(http.StatusSeeOther)
		location := strings.TrimPrefix(response.location, ".")
		helpdesk.get(location).want(http.StatusOK, tt.want)
	}
}

func TestQuestionStoreLimitsItsSize(t *testing.T) {
	var store questionStore
	text := strings.Repeat("a", control.MaxAsk)
	var newest string
	for range maxQuestions {
		newest = store.add(text)
	}

	if size := len(store.recent) * len(text); size > maxStoredSize {
		t.Errorf("the store holds %d bytes, want at most %d", size, maxStoredSize)
	}
	if _, err := store.get(newest); err != nil {
		t.Errorf("the newest question is missing: %v", err)
	}
}
