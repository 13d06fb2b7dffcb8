package s3

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"
)

const howToLogIn = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, name a credentials file in AWS_SHARED_CREDENTIALS_FILE, " +
	"or append ?credentials=instance to the URL to use the role of this machine or pod"

// staticKey returns the access key in the standard variables, or else the key in the standard
// credentials file. The client library's own reader of that file is not used, because it also runs
// programs and calls single sign-on services, and its errors quote lines of the file.
func staticKey() (credentials.Value, error) {
	key := credentials.Value{
		AccessKeyID: variable("AWS_ACCESS_KEY_ID"), SecretAccessKey: variable("AWS_SECRET_ACCESS_KEY"),
		SessionToken: variable("AWS_SESSION_TOKEN"), SignerType: credentials.SignatureV4,
	}
	switch {
	case key.AccessKeyID != "" && key.SecretAccessKey != "":
		return key, nil
	case key.AccessKeyID != "" || key.SecretAccessKey != "":
		return credentials.Value{}, errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set")
	}
	path := variable("AWS_SHARED_CREDENTIALS_FILE")
	if path == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return credentials.Value{}, errors.New("no credentials: " + howToLogIn)
		}
		path = filepath.Join(home, ".aws", "credentials")
	}
	content, err := os.ReadFile(path) //nolint:gosec // the operator chose the path
	if err != nil {
		return credentials.Value{}, fmt.Errorf("no credentials (%w): %s", err, howToLogIn)
	}
	file, err := ini.LoadSources(ini.LoadOptions{SpaceBeforeInlineComment: true}, content)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("%s is not a valid credentials file: each line must be [PROFILE] or NAME = VALUE", path)
	}
	name := cmp.Or(variable("AWS_PROFILE"), "default")
	profile := file.Section(name)
	key.AccessKeyID, key.SecretAccessKey = profile.Key("aws_access_key_id").Value(), profile.Key("aws_secret_access_key").Value()
	key.SessionToken = profile.Key("aws_session_token").Value()
	if key.AccessKeyID == "" || key.SecretAccessKey == "" {
		return credentials.Value{}, fmt.Errorf("the profile %s in %s lacks aws_access_key_id or aws_secret_access_key", name, path)
	}
	return key, nil
}

// static is a credentials.Provider that calls staticKey for each request, so that a replaced
// credentials file takes effect without a restart.
type static struct{}

func (static) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return staticKey()
}
func (static) Retrieve() (credentials.Value, error) { return staticKey() }
func (static) IsExpired() bool                      { return true }
