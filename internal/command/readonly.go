package command

import "context"

type readOnlyCommand struct {
	remote
	Setting string `arg:"" enum:"on,off" name:"on|off" help:"on refuses writes, and off accepts them again."`
}

// Help implements kong.HelpProvider.
func (*readOnlyCommand) Help() string {
	return `Once the command has succeeded, a backup or an export has every acknowledged write. Reads continue, writes fail with
READ_ONLY, and messages, reminders and tasks wait. The setting survives restarts, but "quern restore" removes it.`
}

// Run makes the cluster read-only or writable.
func (k *readOnlyCommand) Run(ctx context.Context, a *app) error {
	readOnly := k.Setting == "on"
	done := "writable"
	if readOnly {
		done = "read-only; run quern cluster read-only off to accept writes again"
	}
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		if err := c.SetReadOnly(ctx, readOnly); err != nil {
			return err
		}
		k.print(a, done, map[string]bool{"read_only": readOnly})
		return nil
	})
}
