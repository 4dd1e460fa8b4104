package accounts

import (
	"net/netip"
	"time"
)

// A Theft is the period in which somebody else had the password of an account. The thief's networks are those that the
// account first used in that period, on any node.
type Theft struct {
	Login       string    // in lower case
	From, Until time.Time // Until is by the clock of this node

	Owner   []netip.Prefix // networks that some node has seen the account use before From
	Thieves []netip.Prefix // clients that some node has found in the thief's networks
}
