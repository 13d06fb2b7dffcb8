package actors

import "github.com/quern-io/quern/actors/internal/agenda"

// This file describes messages to package agenda.

// Place implements agenda.Message.
func (msg *message) Place() *agenda.Place { return &msg.place }

// ReminderName implements agenda.Message. Only one message of an inbox has each name, unless an import or an
// operator has added another.
func (msg *message) ReminderName() string {
	if !msg.reminder {
		return ""
	}
	return msg.GetName()
}

// belongsInAgenda reports whether the message's position among other messages is irrelevant.
func (msg *message) belongsInAgenda() bool {
	return msg.reminder || (msg.kept() && msg.GetRefusal() != nil && !msg.ofFeed())
}

func (msg *message) inAgenda() bool { return msg.place.Taken() }

func (msg *message) status() agenda.Status {
	status := agenda.Status{Due: msg.GetNextAtMs(), Ticket: msg.GetTask().GetTicket()}
	if msg.kept() || msg.queued() {
		status.Due = agenda.NoTurn
	}
	status.Severity = agenda.Severity{Failed: msg.GetFailure() != "", Stuck: msg.stuck(), Kept: msg.kept(), Unserved: msg.awaitsKind()}
	return status
}

// named returns the reminders and tasks that have a name.
func (ib *inbox) named(name string) []*message { return ib.agenda.AppendNamed(nil, name) }

// byUrgency returns the messages of the agenda, beginning with those that need an operator.
func (ib *inbox) byUrgency() []*message { return ib.agenda.Sorted((*message).failedOrRefused) }

// queuedTask returns the task with the given ticket, or nil.
func (ib *inbox) queuedTask(ticket uint64) *message { return ib.agenda.WithTicket(ticket) }
