package cluster

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/gossip/replica"
)

// shareAllowances tells the peers how clients have used their allowances on this node. A node that does not share its
// blocks reports only the traits, which are in a client's favor.
func (c *Cluster) shareAllowances() {
	reports := c.opts.Engine.TakeAllowanceReports()
	if len(reports) == 0 {
		return
	}

	if !c.opts.SharesBlocks {
		for i := range reports {
			reports[i].Update = allowance.Update{Traits: reports[i].Traits}
		}
	}
	c.replica.ShareAllowances(allowance.EncodeReports(reports))
}

func (c *Cluster) mergeAllowances(message []byte) {
	c.opts.Submit(engine.AllowanceReports(allowance.DecodeReports(message)))
}

// mailVolume rates a client's accepted mail for the circuit breaker. The spam of a dictionary attack does not count, or
// a peer would be suspended for firewalling a botnet. Its block may arrive before the last reports of its misses.
func (c *Cluster) mailVolume(client netip.Prefix) replica.MailVolume {
	now := time.Now()
	counts, _ := c.opts.Engine.AllowanceOf(client.Addr(), now)
	mayBeAttacking := !counts.IsMailServer() || counts.HasMostlyMisses()
	if mayBeAttacking && counts.Spent() > counts.Size()/2 {
		return replica.NoMail
	}
	return c.opts.History.Standing(client.Addr(), now).MailVolume()
}
