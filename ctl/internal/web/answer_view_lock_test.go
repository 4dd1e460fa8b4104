package web

import (
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestHeadlineClaimsOnlyConfirmedLock(t *testing.T) {
	for state, want := range map[string]banner{
		"":                      resultBanners[control.ResultOwn],
		control.LockConfirmed:   lockedAccountBanner,
		control.LockFailed:      compromisedAccountBanner,
		control.LockUnconfirmed: compromisedAccountBanner,
	} {
		if got := newAnswerView(&control.Answer{Result: control.ResultOwn, Lock: state}, visitor{}).banner; got != want {
			t.Errorf("state %q: %+v, want %+v", state, got, want)
		}
	}
}
