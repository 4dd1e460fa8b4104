package flood

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// Unseen says why a flood at these ports would not be noticed, and what helps; "" if it would. The kernel tells of the sockets of another
// network namespace only to who enters it. That takes CAP_SYS_ADMIN, which the agent's unit rightly withholds.
func Unseen(ports []uint16, room mtaconf.Room) string {
	elsewhere, _ := sessions.Forwarded(ports) // that nothing listens is no sign of a container: the service may be off
	setting, unlimited := limitNames[room.Server]
	switch {
	case len(elsewhere) > 0:
		return fmt.Sprintf("a flood at ports %v is not noticed, because the mail server is in another network namespace, as in a container. A container with network_mode: host is in the agent's", ports)
	case unlimited && room.Limit == 0:
		return fmt.Sprintf("a flood at ports %v is not noticed, because %s serves any number of clients. Set %s to what this host can serve", ports, room.Server, setting)
	}
	return ""
}

// limitNames are the settings of mail servers that may have no limit.
var limitNames = map[string]string{
	"Exim": "smtp_accept_max", "Sendmail": "MaxDaemonChildren (confMAX_DAEMON_CHILDREN)", "postscreen": "postscreen_pre_queue_limit",
}

// lookForBlind notes for status whether floods would be noticed.
func (f *floods) lookForBlind() {
	why := Unseen(f.door.ports, f.room)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unseen = why
}

// noteBlind adds to the status why floods would not be noticed. It is a note, because the host may never see one.
func (f *floods) noteBlind(to *control.Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.unseen != "" {
		to.Notes = append(to.Notes, f.unseen)
	}
}
