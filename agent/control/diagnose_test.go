package control

import (
	"context"
	"errors"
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
	ask := func(a Agent, text string) (Answer, int) {
		var got Answer
		err := NewLocalClient(a).Post(t.Context(), "/v1/ask", AskRequest{Text: text}, &got)
		var e *Error
		if errors.As(err, &e) {
			return got, e.Status
		}
		if err != nil {
			t.Fatal(err)
		}
		return got, http.StatusOK
	}
	longest := strings.Repeat("<", MaxAsk) // JSON escapes each "<" as six bytes
	for _, text := range []string{"partner.example", "> 550 \x1b[31mno\r\n", longest} {
		if got, code := ask(&fakeAskAgent{}, text); code != http.StatusOK || got.About != text {
			t.Errorf("%.20q: %d %.20q", text, code, got.About)
		}
	}
	for _, text := range []string{"", " \n", longest + "x"} {
		if _, code := ask(&fakeAskAgent{}, text); code != http.StatusBadRequest {
			t.Errorf("%.20q: %d", text, code)
		}
	}
	if _, code := ask(&fakeAgent{}, "partner.example"); code != http.StatusNotImplemented {
		t.Errorf("agent without AskAgent: status %d", code)
	}
}
