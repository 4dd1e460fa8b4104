//go:build linux

package harness

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	// PolicyAddr is the address of a Policy on its host.
	PolicyAddr = "127.0.0.1:10023"

	// PostfixPolicyCheck is the restriction with which Postfix queries a Policy.
	PostfixPolicyCheck = "check_policy_service inet:" + PolicyAddr

	// EximFilter makes Exim query a Policy after each message. It ends the main section, and more ACLs may follow.
	EximFilter = `acl_smtp_data = acl_check_data
begin acl
acl_check_data:
  accept set acl_m0 = ${readsocket{inet:` + PolicyAddr + `}{protocol_state=END-OF-MESSAGE\n\n}{5m}}
`
)

// A Policy is a service that acts as a slow content filter, and can greylist.
type Policy struct {
	Filter       time.Duration               // delay of the reply to each message
	IsGreylisted func(recipient string) bool // optional
}

// Serve serves Postfix's policy delegation protocol at PolicyAddr, until ctx ends.
func (p Policy) Serve(ctx context.Context, host *lab.Host) error {
	listener, err := host.Listen(ctx, PolicyAddr)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go p.answer(conn)
		}
	}()
	return nil
}

// answer replies to the requests on a connection. A request is a series of attributes that ends with an empty line:
//
//	protocol_state=RCPT
//	recipient=user1@example.org
//
// The reply "action=DUNNO" lets the mail server continue with its other checks.
func (p Policy) answer(conn net.Conn) {
	defer conn.Close()

	request := map[string]string{}
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		name, value, isAttribute := strings.Cut(lines.Text(), "=")
		if isAttribute {
			request[name] = value
			continue
		}

		// The request is complete.
		action := "DUNNO"
		if request["protocol_state"] == "END-OF-MESSAGE" {
			time.Sleep(p.Filter)
		} else if p.IsGreylisted != nil && p.IsGreylisted(request["recipient"]) {
			action = "DEFER_IF_PERMIT Greylisted, try again later"
		}
		fmt.Fprintf(conn, "action=%s\n\n", action)
	}
}
