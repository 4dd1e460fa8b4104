package containers

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// Status adds the containers that serve the protected ports to the status, with notes about what is unknown.
func (t *Tracker) Status(to *control.Status, _ map[string]string) {
	to.Containers, to.Notes = t.List(), append(to.Notes, t.Notes()...)
}

// List returns the containers that serve the protected SMTP ports.
func (t *Tracker) List() (list []control.Container) {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.selected.serving {
		list = append(list, control.Container{Address: c.Addr, Ports: slices.Clone(c.Ports), Settings: c == t.selected.server && c.Postfix != nil})
	}
	return list
}

func (t *Tracker) describe() string {
	var texts []string
	for _, c := range t.List() {
		texts = append(texts, c.String())
	}
	return strings.Join(texts, "; ")
}

const unknownSettings = "so the mail server's trusted networks, domains, process limit and DNSBLs are unknown; set `allow`, `own_domains` and `dns.lists` in the config"

// Notes describes what cannot be known about a mail server in a container, and what to do about it.
func (t *Tracker) Notes() []string {
	if t == nil {
		return nil
	}
	const effect = "; if the mail server runs in one, the connections of blocked clients stay open, floods are not detected, and its settings are unknown; see `mxshieldctl manual containers`"
	t.mu.Lock()
	defer t.mu.Unlock()
	switch server, r := t.selected.server, &t.lastReport; {
	case server == nil && t.lastErr != nil && !t.localPostfix:
		return []string{"cannot inspect containers (" + hint.OneLine(t.lastErr) + ")" + effect}
	case server == nil && r.Attached > 0 && r.Visible == 0 && (r.Confined || !r.HostServes) && !t.localPostfix:
		return []string{"the processes of containers are not visible to the agent" + effect}
	case server == nil && !r.HostServes && len(t.selected.serving) > 0 && t.mta.Container == nil:
		return []string{"cannot tell which container runs the mail server, " + unknownSettings}
	case server == nil && r.HostServes && !t.localPostfix && r.HostReadError != "":
		return []string{control.Printable(r.HostReadError) + ", " + unknownSettings}
	case server == nil && r.HostServes && !t.localPostfix && r.Confined && r.HostPostfix == nil:
		return []string{"the agent runs in a container that cannot see the host's processes, " + unknownSettings}
	case server != nil && server.ReadError != "":
		return []string{fmt.Sprintf("container %s: %s, %s", server.Addr, control.Printable(server.ReadError), unknownSettings)}
	case server != nil && server.Postfix == nil:
		return []string{fmt.Sprintf("container %s does not run Postfix, %s", server.Addr, unknownSettings)}
	case t.mta.Container != nil && !t.hasOwnDomains.Load():
		_, notes, _ := mtaconf.MailDomains(context.Background(), t.mta)
		return notes[:min(len(notes), 1)] // the remedy is the same for every table
	}
	return nil
}
