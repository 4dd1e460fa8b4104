package control

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// fakeAskAgent is a fakeAgent that also implements AskAgent.
type fakeAskAgent struct{ fakeAgent }

func (fakeAskAgent) Ask(_ context.Context, text string) (Answer, error) {
	return Answer{Words: "yes", About: text, Result: ResultFree}, nil
}

func TestAskRouteValidatesTextLength(t *testing.T) {
	ask := func(agent Agent, text string) (answer Answer, err error) {
		err = NewLocalClient(agent).Post(t.Context(), "/v1/ask", AskRequest{Text: text}, &answer)
		return answer, err
	}
	longest := strings.Repeat("<", MaxAsk) // JSON escapes each "<" as six bytes

	for _, text := range []string{"partner.example", "> 550 \x1b[31mno\r\n", longest} {
		answer, err := ask(&fakeAskAgent{}, text)
		if err != nil {
			t.Fatalf("ask %.20q: %v", text, err)
		}
		if answer.About != text {
			t.Errorf("ask %.20q: the agent received %.20q, want the same text", text, answer.About)
		}
	}

	for _, text := range []string{"", " \n", longest + "x"} {
		_, err := ask(&fakeAskAgent{}, text)
		wantStatus(t, fmt.Sprintf("ask %.20q", text), err, http.StatusBadRequest)
	}

	_, err := ask(&fakeAgent{}, "partner.example")
	wantStatus(t, "ask an agent that is no AskAgent", err, http.StatusNotImplemented)
}
