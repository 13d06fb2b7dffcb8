package serving

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/sys/atomicfile"
)

// DevVariable is set if "quern dev" has started the program, and names the file for its [DevReport]. It lacks
// the usual prefix, because it is not a setting.
const DevVariable = "QUERNDEV"

// DevReport tells "quern dev" about the start of a program with the embedded store.
type DevReport struct {
	// Data is the absolute path of the data directory.
	Data string
	// Conflict is set if the program's types do not fit the data.
	Conflict bool
}

// The backups that provide the history of grains under "quern dev". They are in the data directory, so that
// they go with it.
const (
	devBackups     = "dev-backups"
	devBackupEvery = time.Hour
	devBackupKeep  = 3
)

func (k *Command) underDev() bool {
	return os.Getenv(DevVariable) != "" && k.store() == quern.StoreEmbedded
}

// keepDevHistory turns on the history of grains under "quern dev", unless the user has configured backups.
func (k *Command) keepDevHistory() {
	if !k.underDev() || k.BackupDir != "" {
		return
	}
	k.BackupDir, k.Continuous = filepath.Join(k.dataDir(), devBackups), new(true)
	k.BackupEvery, k.BackupKeep = new(devBackupEvery), new(devBackupKeep)
}

// reportToDev writes the report, given the result of opening the node. After any error but a conflict, the
// directory may be another program's, so it is not reported.
func (k *Command) reportToDev(opened error) error {
	conflict := errors.Is(opened, quern.ErrTypes)
	if !k.underDev() || (opened != nil && !conflict) {
		return nil
	}
	data, err := filepath.Abs(k.dataDir())
	if err != nil {
		return err
	}
	text, _ := json.Marshal(DevReport{data, conflict}) // cannot fail for these fields
	return atomicfile.Local{Path: os.Getenv(DevVariable), Perm: 0o600}.WriteBytes(text)
}
