package control

import (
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
	f := &fakeAgent{}
	c := NewLocalClient(f)
	for _, login := range []string{"", " ", strings.Repeat("x", 1000)} {
		if err := c.Post(t.Context(), "/v1/accounts/forget", AccountRequest{Login: login}, new(Done)); err == nil || len(f.calls) > 0 {
			t.Errorf("%.10q: %v, %q", login, err, f.calls)
		}
	}
	if err := c.Post(t.Context(), "/v1/accounts/forget", AccountRequest{Login: "anna"}, new(Done)); err != nil || len(f.calls) != 1 {
		t.Errorf("%v, %q", err, f.calls)
	}
}
