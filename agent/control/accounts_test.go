package control

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func (f *fakeAgent) Accounts(login string) (Accounts, error) {
	f.calls = append(f.calls, "accounts "+login)
	return Accounts{}, f.err
}

func (f *fakeAgent) ForgetAccount(actor, login string) (Done, error) {
	f.calls = append(f.calls, "forget "+login)
	return Done{}, f.err
}

func TestForgetAccountRejectsInvalidLogin(t *testing.T) {
	agent := &fakeAgent{}
	client := NewLocalClient(agent)
	forget := func(login string) error {
		return client.Post(t.Context(), "/v1/accounts/forget", AccountRequest{Login: login}, new(Done))
	}

	for _, login := range []string{"", " ", strings.Repeat("x", 1000)} {
		what := fmt.Sprintf("forget %.10q", login)
		wantStatus(t, what, forget(login), http.StatusBadRequest)
		agent.wantCalls(t, what)
	}

	wantStatus(t, "forget anna", forget("anna"), http.StatusOK)
	agent.wantCalls(t, "forget anna", "forget anna")
}
