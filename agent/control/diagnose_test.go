package control

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// fakeAskAgent is a fakeAgent that repeats the text of a query.
type fakeAskAgent struct{ fakeAgent }

func (fakeAskAgent) Ask(_ context.Context, text string) (Answer, error) {
	return Answer{Words: "yes", About: text, Result: ResultFree}, nil
}

func ask(t *testing.T, agent Agent, text string) (Answer, error) {
	var answer Answer
	err := NewLocalClient(agent).Post(t.Context(), "/v1/ask", AskRequest{Text: text}, &answer)
	return answer, err
}

func TestAskRouteValidatesTextLength(t *testing.T) {
	longest := strings.Repeat("<", MaxAsk) // JSON escapes each "<" as six bytes

	for _, valid := range []string{"partner.example", "> 550 \x1b[31mno\r\n", longest} {
		answer, err := ask(t, &fakeAskAgent{}, valid)
		if err != nil {
			t.Fatalf("ask %.20q: %v", valid, err)
		}
		if answer.About != valid {
			t.Errorf("ask %.20q: the agent received %.20q, want the same text", valid, answer.About)
		}
	}

	for _, invalid := range []string{"", " \n", longest + "x"} {
		_, err := ask(t, &fakeAskAgent{}, invalid)
		wantStatus(t, fmt.Sprintf("ask %.20q", invalid), err, http.StatusBadRequest)
	}
}
