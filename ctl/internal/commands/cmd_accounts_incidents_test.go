package commands

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestOneTheftOnAllNodesIsOneGroup(t *testing.T) {
	theft := func(openedOn, text, lock string) []control.AccountCase {
		incident := control.AccountCase{Login: "anna", Kind: control.CaseHacked, OpenedOn: openedOn, Text: text}
		if lock != "" {
			incident.Locks = []control.AccountLock{{Login: "anna", State: lock}}
		}
		return []control.AccountCase{incident}
	}
	copied := theft("mx2", "reported as compromised on mx2", control.LockConfirmed)
	complaint := control.AccountCase{Login: "berta", Kind: control.CaseComplaint, Text: "2 complaints"}

	response := control.Accounts{
		Accounts: []control.Account{{Login: "anna", Cases: copied}},
		Nodes: []control.AccountNode{
			{Node: "mx4", Incidents: copied},
			{Node: "mx1", Incidents: copied},
			{Node: "mx2", Incidents: theft("", "240 recipients", "")},
			{Node: "mx3", Incidents: append(theft("mx2", "reported", control.LockFailed), complaint)},
		},
	}

	var got []string
	for _, group := range groupIncidents(&response) {
		got = append(got, group.describe())
	}
	want := []string{
		"possibly compromised (open on mx2; account_hook failed on mx3; locked on mx1, mx4): 240 recipients",
		"2 complaints (open on mx3)",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
