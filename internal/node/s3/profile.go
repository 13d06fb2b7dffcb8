package s3

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A profile holds the selected settings from the two files of the AWS CLI.
type profile struct {
	// settings merges both files. The parts of an access key must not be merged, so the sections
	// are also kept apart. A missing section is nil.
	settings
	inCredentials, inConfig settings
	// services is the section that the setting of that name refers to, or nil.
	services settings

	// This text names the profile and its files, for errors.
	description string
}

// loadProfile reads the profile that the environment selects. The default profile need not exist. After
// an error, the profile is empty.
func loadProfile() (profile, error) {
	keys, keysPath, err := readSections("AWS_SHARED_CREDENTIALS_FILE", "credentials")
	if err != nil {
		return profile{}, err
	}
	config, configPath, err := readSections("AWS_CONFIG_FILE", "config")
	if err != nil {
		return profile{}, err
	}
	name := cmp.Or(variable("AWS_PROFILE"), variable("AWS_DEFAULT_PROFILE"), "default")
	p := profile{inConfig: findSection(config, "profile", name), description: fmt.Sprintf("the profile %s in %s and %s", name, keysPath, configPath)}
	for _, s := range keys {
		if s.header == name {
			p.inCredentials = s.values
		}
	}
	if p.inCredentials == nil && p.inConfig == nil && name != "default" {
		return profile{}, fmt.Errorf("the profile %s does not exist: there is no [%[1]s] in %s, and no [profile %[1]s] in %[3]s", name, keysPath, configPath)
	}
	p.settings = merged(p.inConfig, p.inCredentials)
	p.services = findSection(config, "services", p.get("services"))
	return p, nil
}

// readSections parses the file that a variable names, or else the given file in ~/.aws. As for the AWS
// CLI, a file that cannot be read is empty. The returned path then includes the reason.
func readSections(override, file string) (_ []section, path string, _ error) {
	path = os.ExpandEnv(cmp.Or(variable(override), "~/.aws/"+file))
	if home, err := os.UserHomeDir(); err == nil && strings.HasPrefix(path, "~/") {
		path = filepath.Join(home, path[1:])
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Sprintf("%s (%v)", path, errors.Unwrap(err)), nil
	}
	sections, err := parseSections(content)
	if err != nil {
		return nil, path, fmt.Errorf("%s is not a valid %s file: %w", path, file, err)
	}
	return sections, path, nil
}

// findSection returns the last section [KIND NAME] of a config file, or nil.
func findSection(config []section, kind, name string) settings {
	for _, s := range slices.Backward(config) {
		if s.header == "default" {
			s.header = "profile default"
		}
		if slices.Equal(splitWords(s.header), []string{kind, name}) {
			return s.values
		}
	}
	return nil
}

// endpoint returns the address of the server in the environment or in the profile, or "" if there is none.
func (p *profile) endpoint() (string, error) {
	if strings.EqualFold(cmp.Or(variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"), p.get("ignore_configured_endpoint_urls")), "true") {
		return "", errors.New("ignore_configured_endpoint_urls is set, and there is no default S3 server: append ?endpoint=ADDRESS to the URL")
	}
	if address := cmp.Or(variable("AWS_ENDPOINT_URL_S3"), variable("AWS_ENDPOINT_URL")); address != "" {
		return address, nil
	}
	if name := p.get("services"); name != "" && p.services == nil {
		return "", fmt.Errorf("%s refers to [services %s], which does not exist", p.description, name)
	}
	return cmp.Or(p.services.get("s3.endpoint_url"), p.get("endpoint_url")), nil
}
