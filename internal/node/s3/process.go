package s3

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// processSetting names a program that prints an access key.
	processSetting = "credential_process"
	processTimeout = time.Minute
	// renewBefore is how long before its expiry a program's key is replaced.
	renewBefore = time.Minute
)

// runProcess returns the key that a command prints. Errors quote neither the command's arguments nor
// its output, which may be secret.
func runProcess(ctx context.Context, command []string) (credentials.Value, error) {
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.WaitDelay = time.Second // the program may leave an agent running, which keeps the output open
	output, err := cmd.Output()
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return credentials.Value{}, fmt.Errorf("%s %s failed: %w", processSetting, command[0], errors.Join(err, ctx.Err()))
	}
	var key struct {
		Version                                    int
		AccessKeyID, SecretAccessKey, SessionToken string
		Expiration                                 string
	}
	if json.Unmarshal(output, &key) != nil || key.Version != 1 || key.AccessKeyID == "" || key.SecretAccessKey == "" {
		return credentials.Value{}, fmt.Errorf("%s %s did not print JSON with Version 1, AccessKeyId and SecretAccessKey", processSetting, command[0])
	}
	value := newKey(key.AccessKeyID, key.SecretAccessKey, key.SessionToken)
	if key.Expiration != "" && value.Expiration.UnmarshalText([]byte(key.Expiration)) != nil {
		value.Expiration = time.Now() // the AWS CLI accepts more forms than RFC 3339, so use the key once
	}
	return value, nil
}
