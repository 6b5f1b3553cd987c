# Runs one `cargo xtask` command as root on a machine of its own. The other workflows call this one.
name: xtask
on:
  workflow_call:
    inputs:
      arguments:
        description: The words after `cargo xtask`
        type: string
        required: true
      minutes:
        description: The time limit. GitHub ends a job after 360 minutes, and then no logs are uploaded.
        type: number
        default: 340
permissions:
  contents: read
jobs:
  xtask:
    name: ${{ inputs.arguments }}
    runs-on: ubuntu-24.04
    env:
      # Fail if kind does not start, instead of falling back to the local Kubernetes.
      MAINSTAY_PROVIDER: kind
    steps:
      - uses: actions/checkout@v4
        with:
          # Upgrade tests compile earlier commits.
          fetch-depth: 0
          persist-credentials: false
      # The runner has rustup, Docker, Python, Node.js, a JDK and Maven. xtask installs the Debian packages.
      - uses: actions/setup-go@v5
        with: {go-version: stable, cache: false}
      - name: Prepare the machine
        run: |
          # The nodes of kind need more than Ubuntu allows.
          sudo sysctl fs.inotify.max_user_instances=512 fs.inotify.max_user_watches=524288
          # Root reads a repository that is not its own.
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          # Several builds and four nodes need the disk space.
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Test upgrades from the base of the pull request
        if: github.event_name == 'pull_request'
        env:
          BASE: ${{ github.event.pull_request.base.sha }}
        run: echo "MAINSTAY_UPGRADE_FROM=$BASE" >>"$GITHUB_ENV"
      - name: cargo xtask ${{ inputs.arguments }}
        timeout-minutes: ${{ inputs.minutes }}
        env:
          ARGUMENTS: ${{ inputs.arguments }}
        run: |
          read -ra arguments <<<"$ARGUMENTS"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask "${arguments[@]}"
      - name: Pack logs and histories
        if: failure()
        run: |
          # xtask uses a folder in /var/tmp if other users cannot enter the repository.
          shopt -s nullglob
          sudo tar --create --zstd --ignore-failed-read --exclude='*.tar' --exclude='*.seg' --exclude='spare-*' \
            --file "$RUNNER_TEMP/logs.tar.zst" .run /var/tmp/mainstay-*
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs of ${{ inputs.arguments }}
          path: ${{ runner.temp }}/logs.tar.zst
          retention-days: 14
          overwrite: true
