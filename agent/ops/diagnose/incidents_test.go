package diagnose

import (
	"context"
	"crypto/sha256"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

// respondingPeer is a cluster with the one peer mx2.
type respondingPeer func(request []byte) ([]byte, error)

func (respondingPeer) PeerNames() []string { return []string{"mx2"} }

func (p respondingPeer) Query(_ context.Context, _ string, request []byte) ([]byte, error) {
	return p(request)
}

func newAccountService(t *testing.T, node string) *Service {
	s := newTestService(t, logsearch.Result{})
	s.Node = node
	s.Logins = accounts.New(30 * 24 * time.Hour)
	s.HashLogin = func(login string) accounts.LoginHash {
		sum := sha256.Sum256([]byte(login))
		return accounts.LoginHash(sum[:])
	}
	return s
}

func TestAnswerStartsWithIncidentOnPeer(t *testing.T) {
	const login = "anna.doe@ours.example"
	for _, tt := range []struct {
		kind, lock          string
		want, wantNotLocked string
	}{
		{control.CaseHacked, "", "was reported as compromised on mx2.", "mx1 mx2"},
		{control.CaseHacked, control.LockFailed, "was reported as compromised on mx2 (account_hook failed)", "mx1 mx2"},
		{control.CaseHacked, control.LockConfirmed, "may be compromised and was locked by account_hook", "mx1"},
		{control.CaseComplaint, "", "has an open incident on mx2 (a complaint about its mail).", ""},
	} {
		t.Run(tt.kind+" "+tt.lock, func(t *testing.T) {
			mx1, mx2 := newAccountService(t, "mx1"), newAccountService(t, "mx2")
			mx1.Peers = respondingPeer(func(request []byte) ([]byte, error) {
				response, _ := mx2.AnswerLoginRequest(request)
				if wire := string(request) + string(response); strings.Contains(wire, "anna") {
					t.Errorf("the nodes exchanged %s, want no login name", wire)
				}
				return response, nil
			})
			mx2.Logins.OpenCase(control.AccountCase{Login: login, Kind: tt.kind, Since: now, Text: login})
			mx2.Logins.RecordLock(login, tt.lock, now)

			for _, query := range []string{login, "anna.doe"} {
				a := mx1.Diagnose(t.Context(), query)
				if want := "Account " + query + " " + tt.want; !strings.HasPrefix(a.Words, want) {
					t.Errorf("the answer is %q, want it to start with %q", a.Words, want)
				}
				if got := strings.Join(a.NotLockedOn, " "); got != tt.wantNotLocked {
					t.Errorf("%s is not locked on %q, want %q", query, got, tt.wantNotLocked)
				}
			}

			if got := mx1.LookUpAccount(t.Context(), "anna.doe@partner.example").Describe(); got != "" {
				t.Errorf("got %q for the same name in another domain, want nothing", got)
			}
			mx2.Logins.CloseCase(login, tt.kind)
			if got := mx1.LookUpAccount(t.Context(), login).Describe(); got != "" {
				t.Errorf("got %q for a closed incident, want nothing", got)
			}
		})
	}
}

func TestAnswerNamesPeerWithUnknownIncidents(t *testing.T) {
	for _, tt := range []struct {
		response string
		err      error
		want     string
	}{
		{err: errors.New("connection refused"), want: "no valid response"},
		{response: `{"incidents":[{}` + strings.Repeat(",{}", maxIncidents) + "]}", want: "no valid response"},
	} {
		s := newAccountService(t, "mx1")
		s.Peers = respondingPeer(func([]byte) ([]byte, error) { return []byte(tt.response), tt.err })
		s.Logins.OpenCase(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: now})

		want := "Incidents and locks on mx2 could not be checked (" + tt.want + ")."
		for _, query := range []string{"anna", "bob", "bob@ours.example"} {
			if got := s.Diagnose(t.Context(), query).Words; !strings.Contains(got, want) {
				t.Errorf("the answer for %s is %q, want it to contain %q", query, got, want)
			}
		}
	}
}

func TestAnswerNamesAllNodesWithLockInOneSentence(t *testing.T) {
	const login = "anna.doe@ours.example"
	mx1, mx2 := newAccountService(t, "mx1"), newAccountService(t, "mx2")
	mx1.Peers = respondingPeer(func(request []byte) ([]byte, error) {
		response, _ := mx2.AnswerLoginRequest(request)
		return response, nil
	})
	for i, node := range []*Service{mx2, mx1} {
		node.Logins.OpenCase(control.AccountCase{Login: login, Kind: control.CaseHacked, Since: now})
		node.Logins.RecordLock(login, control.LockConfirmed, now.Add(time.Duration(i)*time.Second))
	}

	want := "Account " + login + " may be compromised and was locked by account_hook at " + control.LocalTime(now) +
		" on mx1, mx2. Its owner cannot log in on mx1, mx2 until"
	if got := mx1.Diagnose(t.Context(), login).Words; !strings.HasPrefix(got, want) {
		t.Errorf("the answer is %q, want it to start with %q", got, want)
	}
}
