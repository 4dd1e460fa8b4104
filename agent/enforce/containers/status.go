package containers

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// This file describes the containers in the status. Most of it produces notes: sentences that tell the operator what
// the agent cannot see or protect, and what to do about it.

// Status adds the containers that serve the protected ports to the status, with notes about what is unknown.
func (t *Tracker) Status(to *control.Status, _ map[string]string) {
	to.Containers = t.List()
	to.Notes = append(to.Notes, t.Notes()...)
}

// List returns the containers that serve the protected SMTP ports.
func (t *Tracker) List() (list []control.Container) {
	if t == nil {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.selected.serving {
		list = append(list, control.Container{
			Address:  c.Addr,
			Ports:    slices.Clone(c.Ports),
			Settings: c == t.selected.server && c.Postfix != nil,
		})
	}
	return list
}

// describe lists the containers that serve the protected SMTP ports, for the log.
func (t *Tracker) describe() string {
	var texts []string
	for _, c := range t.List() {
		texts = append(texts, c.String())
	}
	return strings.Join(texts, "; ")
}

// Notes describes what is not protected and what cannot be known about a mail server, and what to do about it.
func (t *Tracker) Notes() []string {
	if t == nil {
		return nil
	}
	unprotected := t.Unprotected()

	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Concat(unprotected, t.secondServerNotesLocked(), t.settingsNotesLocked(), t.limitNotesLocked(),
		t.podmanNotesLocked())
}

// Unprotected describes the mail servers' listeners that blocked clients can still reach, each with a remedy.
func (t *Tracker) Unprotected() (notes []string) {
	if t == nil {
		return nil
	}

	t.mu.Lock()
	unprotected := t.lastReport.Unprotected
	var withParent []*Container
	for _, c := range t.tracked {
		if c.hasParent() {
			withParent = append(withParent, c.Container)
		}
	}
	t.mu.Unlock()

	for _, addr := range slices.SortedFunc(maps.Keys(unprotected), netip.Addr.Compare) {
		server := "the mail server"
		if addr != hostKey {
			server = "container " + addr.String()
		}
		notes = append(notes, fmt.Sprintf("%s accepts SMTP on unprotected %s, which blocked clients can still reach; "+
			"extend `ports.mx` or `ports.submission` in the config", server, control.PortList(unprotected[addr])))
	}

	for _, c := range withParent {
		for _, name := range unprotectedInterfaces(c.Parents, t.opts.Interfaces) {
			notes = append(notes, fmt.Sprintf("container %s is on a macvlan or ipvlan network whose parent %s "+
				"is not protected, so blocked clients can still reach it; "+
				"add %[2]s to `interfaces` in the config", c.Addr, name))
		}
	}
	return notes
}

// secondServerNotesLocked describes the containers that receive mail at their own address but are not taken for the
// host's mail server.
func (t *Tracker) secondServerNotesLocked() (notes []string) {
	for _, c := range t.tracked {
		if c.hasParent() && overlap(c.Ports, t.opts.Ports.MX) && !slices.Contains(t.selected.serving, c.Container) {
			notes = append(notes, fmt.Sprintf("container %s is a second mail server, on a macvlan or ipvlan network; "+
				"the connections of blocked clients are closed, but its floods are not detected and its settings are "+
				"not used; see `mxshieldctl manual containers`", c.Addr))
		}
	}
	return notes
}

// limitNotesLocked describes what the last inspection has left out because of its limits.
func (t *Tracker) limitNotesLocked() (notes []string) {
	if t.lastReport.TimedOut {
		notes = append(notes, "the inspection of containers timed out and will be repeated; "+
			"a mail server in a container may be missing or lack its settings; see `mxshieldctl manual containers`")
	}

	// Name the first few omitted containers, and count the others.
	const maxNamed = 5
	omitted := t.lastReport.Omitted
	var names []string
	for _, addr := range omitted[:min(len(omitted), maxNamed)] {
		if addr.IsValid() {
			names = append(names, addr.String())
		}
	}
	if unnamed := len(omitted) - len(names); unnamed > 0 {
		names = append(names, hint.Count(unnamed, "other container", "other containers"))
	}

	if len(names) > 0 {
		notes = append(notes, fmt.Sprintf("more than %d containers listen on a mail port, "+
			"so the connections of blocked clients stay open in %s; see `mxshieldctl manual containers`",
			maxContainers, hint.List(names)))
	}
	return notes
}

// The consequences with which the notes of settingsNotesLocked end.
const (
	unknownContainers = "; if the mail server runs in one, the connections of blocked clients stay open, " +
		"floods are not detected, and its settings are unknown; see `mxshieldctl manual containers`"
	unknownSettings = "so the mail server's trusted networks, domains, process limit and DNSBLs are unknown; " +
		"set `allow`, `own_domains` and `dns.lists` in the config"
)

// settingsNotesLocked explains why the mail server's settings, or some of its tables of domains, are unknown.
func (t *Tracker) settingsNotesLocked() []string {
	if t.selected.server == nil && t.lastReport.TimedOut {
		return nil // see limitNotesLocked
	}
	if note := t.unknownSettingsNoteLocked(); note != "" {
		return []string{note}
	}

	// The settings are known. Unless the config lists the domains, they come from tables that may be unreadable.
	if t.mta.Container == nil || t.hasOwnDomains.Load() {
		return nil
	}
	_, notes, _ := mtaconf.MailDomains(context.Background(), t.mta)
	return notes[:min(len(notes), 1)] // the remedy is the same for every table
}

// unknownSettingsNoteLocked explains why the mail server's settings are unknown. It returns "" if there is no reason.
func (t *Tracker) unknownSettingsNoteLocked() string {
	if server := t.selected.server; server != nil {
		switch {
		case server.ReadError != "":
			readError := control.Printable(server.ReadError)
			return fmt.Sprintf("container %s: %s, %s", server.Addr, readError, unknownSettings)
		case server.Postfix == nil:
			return fmt.Sprintf("container %s does not run Postfix, %s", server.Addr, unknownSettings)
		}
		return ""
	}

	// No container is known to be the mail server.
	report := &t.lastReport
	areHidden := report.Attached > 0 && report.Visible == 0 // no process of any container is visible
	mayBeInContainer := report.Confined || !report.HostServes
	needsHostPostfix := report.HostServes && !t.localPostfix // the settings cannot be queried with postconf

	switch {
	case t.lastErr != nil && !t.localPostfix:
		return "cannot inspect containers (" + hint.OneLine(t.lastErr) + ")" + unknownContainers
	case areHidden && mayBeInContainer && !t.localPostfix:
		return "the processes of containers are not visible to the agent" + unknownContainers
	case !report.HostServes && len(t.selected.serving) > 0 && t.mta.Container == nil:
		return "cannot tell which container runs the mail server, " + unknownSettings
	case needsHostPostfix && report.HostReadError != "":
		return control.Printable(report.HostReadError) + ", " + unknownSettings
	case needsHostPostfix && report.Confined && report.HostPostfix == nil:
		return "the agent runs in a container that cannot see the host's processes, " + unknownSettings
	}
	return ""
}

// podmanNotesLocked asks for a `logs` setting if the mail server runs in Podman, whose logs cannot be discovered.
func (t *Tracker) podmanNotesLocked() []string {
	if !t.lastReport.PodmanForwards || !t.opts.DiscoversLogs {
		return nil
	}
	return []string{"the mail server runs in Podman, whose containers' logs are not discovered; " +
		"set `logs: [{docker: NAME}]` in the config; see `mxshieldctl manual containers`"}
}
