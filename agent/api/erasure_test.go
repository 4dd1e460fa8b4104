package api_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestForgetAccountErasesSenderOfQueuedComplaint(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	for _, sender := range []string{"yorick@example.org", "horatio@example.org"} {
		message := "Return-Path: <" + sender + ">\n" +
			"Received: from pc.example (unknown [45.9.20.7])\n" +
			"\tby mx1.example.org (Postfix) with ESMTP id 4F2A1B0001; " + time.Now().Format(time.RFC1123Z) + "\n" +
			"Subject: Offer\n\nText.\n"
		complaint := control.Complaint{Text: []byte(message), Reporter: "kim@example.org", Later: true}
		if _, err := agent.Server.Complain(t.Context(), "root", complaint); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := agent.Server.ForgetAccount("root", "yorick@example.org"); err != nil {
		t.Fatal(err)
	}

	state := readStateFile(t, agent)
	wantEqual(t, "the login is in the state file", bytes.Contains(state, []byte("yorick")), false)
	wantEqual(t, "the other sender is in the state file", bytes.Contains(state, []byte("horatio")), true)
}
