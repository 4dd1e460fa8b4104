package control

import (
	"fmt"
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

func forgetAccount(t *testing.T, agent Agent, login string) error {
	return NewLocalClient(agent).Post(t.Context(), "/v1/accounts/forget", AccountRequest{Login: login}, new(Done))
}

func TestForgetAccountReachesAgent(t *testing.T) {
	agent := &fakeAgent{}

	err := forgetAccount(t, agent, "anna")

	wantAccepted(t, "forgetting an account", agent, err, "forget anna")
}

func TestForgetAccountRejectsInvalidLogin(t *testing.T) {
	agent := &fakeAgent{}
	tooLong := strings.Repeat("x", maxLoginLen+1)

	for _, login := range []string{"", " ", tooLong} {
		err := forgetAccount(t, agent, login)
		wantBadRequest(t, fmt.Sprintf("forget %.10q", login), agent, err)
	}
}
