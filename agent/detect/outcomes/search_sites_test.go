package outcomes

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"time"
)

// This file draws the sites of the searches.

// An installation tells when the agent first starts.
type installation string

const (
	longAgo installation = ""
	atStart installation = "at the start, without logs"
	midway  installation = "six hours after the start, with logs"
)

// mxRecords tells where the MX records of the site's domain point.
type mxRecords string

const (
	mxOfNodes  mxRecords = "MX records name the nodes"
	mxOfFilter mxRecords = "MX records name a filter"
	mxUnknown  mxRecords = "MX records are unknown"
)

func mxRecordsOf(seed uint64) mxRecords { return []mxRecords{mxUnknown, mxOfNodes, mxOfFilter}[seed%3] }

// directDomains has the domains whose MX records name only the nodes. A site with a filter has a second domain.
var directDomains = map[mxRecords][]string{mxOfNodes: {"example.org"}, mxOfFilter: {"example.com"}}

// A site holds what every search draws. Its fields are exported so that fmt prints them.
type site struct {
	Nodes  int
	IsIPv6 bool

	MX          mxRecords // by default, mxRecordsOf the seed
	HasBackupMX bool      // the last node gets no other mail

	Installed installation
	HasNights bool // the site gets a tenth of its mail from 20:00 to 6:00
	StartHour int  // local time at which the client begins
}

// randomSite returns a site whose agents have run for days, and whose mail arrives at a constant rate.
func randomSite(r *rand.Rand) site { return site{Nodes: oneOf(r, 1, 1, 1, 3, 3), IsIPv6: oneIn(r, 4)} }

// varied returns the site with any kind of installation and any time of day.
func (c site) varied(r *rand.Rand) site {
	c.Installed = oneOf(r, longAgo, atStart, midway)
	c.HasNights = !oneIn(r, 3)
	c.StartHour = r.IntN(24)
	return c
}

// randomMailVolume returns the messages that a site gets from other senders in a day.
func randomMailVolume(r *rand.Rand) int {
	if oneIn(r, 8) {
		return 0
	}
	return between(r, 1, 20_000)
}

// firstStart returns the time of the installation, or the zero time if that was long ago.
func (c site) firstStart() time.Time {
	return map[installation]time.Time{atStart: start, midway: start.Add(6 * time.Hour)}[c.Installed]
}

func (c site) apply(s scenario) scenario {
	if c.IsIPv6 {
		s.client = ipv6Client
	}

	s.newCluster = func(client netip.Addr, installed time.Time, seed uint64) (nodes []*node) {
		if c.Nodes > 1 {
			nodes = newCluster(client, installed, seed)
		} else {
			nodes = []*node{newNode(client, installed, seed)}
		}

		for _, n := range nodes {
			n.watchReasons(seed)
			n.setDirectDomains(directDomains[cmp.Or(c.MX, mxRecordsOf(seed))])
			n.firstStart = c.firstStart()
			n.hasOldLogs = c.Installed == midway
			if c.Installed == atStart {
				n.history.SetInstallTime(start)
			}
		}
		return nodes
	}
	return s
}

// pollForMail calls f about perDay times a day, at the times at which the site gets mail.
func (c site) pollForMail(w *world, perDay float64, f func()) {
	if c.HasNights {
		perDay *= 24 / (14 + 10*0.1)
	}
	if perDay == 0 {
		return
	}

	w.poll(time.Duration(float64(day)/perDay), func() {
		hour := (24 + w.now.Hour() - start.Hour() + c.StartHour) % 24
		isNight := c.HasNights && (hour < 6 || hour >= 20)
		if !isNight || oneIn(w.rand, 10) {
			f()
		}
	})
}

// receiveOtherMail gives the site about perDay messages a day from other senders, spread over its nodes.
func (c site) receiveOtherMail(w *world, perDay int) {
	batch := 1 + perDay/300
	c.pollForMail(w, float64(perDay)/float64(batch), func() {
		hosts := w.mxHosts()
		if c.HasBackupMX && hosts[0] == w.backupMX() {
			hosts = hosts[1:]
		}
		hosts[0].countMail(w.otherSender(), batch)
	})
}

func (w *world) backupMX() *node { return w.nodes[len(w.nodes)-1] }

// restartOften restarts each node every five hours.
func (w *world) restartOften() {
	for _, n := range w.nodes {
		w.poll(5*time.Hour, n.restart)
	}
}

// watchFirewall sets *wasFirewalled once a node firewalls one of the first addresses from the client's on.
func (w *world) watchFirewall(addresses int, wasFirewalled *bool) {
	w.poll(20*time.Minute, func() {
		a := w.client
		for range addresses {
			for _, n := range w.nodes {
				*wasFirewalled = *wasFirewalled || n.isFirewalled(a)
			}
			a = a.Next()
		}
	})
}

// stopOnceDelivered ends the simulation when the client has no good mail left, but not before the given time.
func (w *world) stopOnceDelivered(earliest time.Duration) {
	w.poll(time.Hour, func() {
		if w.elapsed() > earliest && w.result.Expired == 0 {
			w.stopAfter(w.elapsed())
		}
	})
}
