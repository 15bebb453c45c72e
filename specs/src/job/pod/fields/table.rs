//! The fate of each field of a pod in Kubernetes 1.34. A field without a row is refused.

use super::row::FieldShape::{self, Any, Fields, Flag, Integer, Labels, Quantity, Text};
use super::row::{FieldGroup, FieldRow, RowFate};

/// The names that an operator can give to `--allow-pod-fields`.
pub const PERMISSIONS: [&str; 18] = [
    "capabilities",
    "csi",
    "devices",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "hostPath",
    "hostPort",
    "ipcLock",
    "nfs",
    "nodeName",
    "priorityClassName",
    "privileged",
    "runtimeClassName",
    "securityProfiles",
    "serviceAccountName",
    "shareProcessNamespace",
    "sysctls",
];
/// The key of the required terms of an affinity.
pub const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
/// The key of the preferred terms of an affinity.
pub const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// The Pod Security Standard `baseline` allows these capabilities and sysctls.
const BASELINE_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD \
    NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
const SAFE_SYSCTLS: &str = "kernel.shm_rmid_forced net.ipv4.ip_local_port_range \
    net.ipv4.ip_local_reserved_ports net.ipv4.ip_unprivileged_port_start net.ipv4.ping_group_range \
    net.ipv4.tcp_fin_timeout net.ipv4.tcp_keepalive_* net.ipv4.tcp_syncookies";
/// Each cluster chooses its own names for RDMA devices.
const NETWORK_DEVICES: &str = "*rdma* */roce* *_roce* *-roce* *infiniband* *mlnx* *sriov* \
    */efa */ib */hostdev* mellanox.com/* nvidia.com/mlx* nvidia.com/ib* nvidia.com/resib* \
    nvidia.com/host_dev* nvidia.com/host-dev* nvidia.com/ipoib* nvidia.com/cx* nvidia.com/rail*";
/// NVIDIA's runtime gives a container the devices that these variables name.
const GPU_VARIABLES: &str = "NVIDIA_VISIBLE_DEVICES* NVIDIA_MIG_* NVIDIA_IMEX_CHANNELS*";
const NO_CLAIMS: &str = "request GPUs as `nvidia.com/gpu` instead of through a DRA claim";
const USE_CLAIM: &str = "mount a PersistentVolumeClaim instead";
const OWN_PODS: &str = "a term always selects the job's own pods";
const TRANSLATED_VOLUME: &str = "translated if only the job's container mounts it";

pub static POD: FieldGroup = FieldGroup::new(
    "Pod",
    &[
        translated("activeDeadlineSeconds terminationGracePeriodSeconds"),
        translated("hostname subdomain setHostnameAsFQDN"),
        passed("containers", Fields(&CONTAINER)).list().note("those besides the job's container"),
        passed("initContainers", Fields(&CONTAINER)).list(),
        passed("volumes", Fields(&VOLUME)).list().note("unless they are translated"),
        passed("nodeSelector", Labels).note("labels of GPU models are translated"),
        passed("affinity", Fields(&AFFINITY)).note("labels of GPU models are translated"),
        passed("topologySpreadConstraints", Fields(&SPREAD))
            .list()
            .note("ignored unless it is required among the pods of a gang"),
        companion("securityContext", Fields(&POD_SECURITY)),
        implied("dnsPolicy").when("ClusterFirst"),
        companion("dnsPolicy", Text).when("ClusterFirstWithHostNet"),
        passed("dnsPolicy", Text),
        passed("dnsConfig", Fields(&DNS)),
        passed("hostAliases", Fields(&HOST_ALIAS)).list(),
        implied("hostUsers enableServiceLinks").when("true"),
        passed("hostUsers", Flag),
        implied("schedulerName").when("default-scheduler"),
        implied("priority").when("0"),
        implied("preemptionPolicy").when("PreemptLowerPriority"),
        ignored("tolerations restartPolicy imagePullSecrets schedulerName schedulingGates"),
        ignored("priority preemptionPolicy overhead readinessGates enableServiceLinks"),
        ignored("schedulingGroup workloadRef").note("Spillway starts a gang together"),
        companion("os", Fields(&SYSTEM)),
        ignored("runtimeClassName").when("nvidia").note("an engine uses it if its cluster has it"),
        needs("runtimeClassName", "runtimeClassName", Text),
        ignored("serviceAccountName serviceAccount").when("default"),
        needs("serviceAccountName", "serviceAccountName serviceAccount", Text),
        companion("automountServiceAccountToken", Flag).when("false"),
        needs("serviceAccountName", "automountServiceAccountToken", Flag),
        implied("hostNetwork hostIPC hostPID shareProcessNamespace").when("false"),
        needs("hostNetwork", "hostNetwork", Flag),
        needs("hostIPC", "hostIPC", Flag),
        needs("hostPID", "hostPID", Flag),
        needs("shareProcessNamespace", "shareProcessNamespace", Flag),
        needs("priorityClassName", "priorityClassName", Text),
        needs("nodeName", "nodeName", Text),
        refused("resourceClaims", NO_CLAIMS),
        translated("resources").note("for the amounts that the job's container does not name"),
        refused("hostnameOverride", "use `hostname`"),
        refused("ephemeralContainers", "use `federation job exec`"),
    ],
);

pub static JOB_CONTAINER: FieldGroup = FieldGroup::new(
    "The job's container",
    &[
        translated("name image command args workingDir env envFrom"),
        companion("resources", Fields(&JOB_RESOURCES)),
        passed("volumeMounts", Fields(&JOB_MOUNT)).list().note("unless the volume is translated"),
        ignored("restartPolicy"),
    ],
)
.over(&CONTAINER);

pub(super) static CONTAINER: FieldGroup = FieldGroup::new(
    "Container",
    &[
        passed("name image workingDir", Text),
        passed("command args", Text).list(),
        passed("env", Fields(&VARIABLE)).list(),
        passed("envFrom", Fields(&VARIABLES)).list(),
        passed("resources", Fields(&RESOURCES)),
        passed("volumeMounts", Fields(&MOUNT)).list(),
        passed("volumeDevices", Fields(&BLOCK_DEVICE)).list(),
        companion("securityContext", Fields(&CONTAINER_SECURITY)),
        passed("lifecycle", Fields(&LIFECYCLE)),
        passed("livenessProbe startupProbe", Fields(&PROBE)),
        implied("restartPolicy").when("Never"),
        passed("restartPolicy", Text).when("Always"),
        refused("restartPolicy restartPolicyRules", "use `backoffLimit` for retries"),
        needs("hostPort", "ports", Fields(&PORT)).list().when("hostPort"),
        ignored("ports").list(),
        implied("tty stdin stdinOnce").when("false"),
        ignored("tty stdin stdinOnce readinessProbe imagePullPolicy resizePolicy"),
        implied("terminationMessagePath").when("/dev/termination-log"),
        implied("terminationMessagePolicy").when("File"),
        ignored("terminationMessagePath terminationMessagePolicy"),
    ],
);

static JOB_RESOURCES: FieldGroup = FieldGroup::new(
    "Resources of the job's container",
    &[companion("limits requests", Fields(&JOB_AMOUNTS))],
)
.over(&RESOURCES);

static RESOURCES: FieldGroup = FieldGroup::new(
    "Resources",
    &[passed("limits requests", Fields(&AMOUNTS)), refused("claims", NO_CLAIMS)],
);

pub(super) static JOB_AMOUNTS: FieldGroup = FieldGroup::new(
    "Amounts of the job's container",
    &[
        implied(NETWORK_DEVICES).when("0"),
        passed(NETWORK_DEVICES, Quantity),
        translated("cpu memory ephemeral-storage nvidia.com/*")
            .note("and other names of NVIDIA GPUs"),
    ],
)
.over(&AMOUNTS);

static AMOUNTS: FieldGroup = FieldGroup::new(
    "Amounts",
    &[
        implied("*").when("0"),
        passed("cpu memory ephemeral-storage hugepages-*", Quantity),
        passed(NETWORK_DEVICES, Quantity),
        passed("nvidia.com/gpu", Quantity).note("only the job's own GPUs, in an init container"),
        refused("nvidia.com/* *gpu* */tpu */neuron* */gaudi", "request GPUs as `nvidia.com/gpu`"),
        needs("devices", "*/*", Quantity),
    ],
);

static POD_SECURITY: FieldGroup = FieldGroup::new(
    "Security context of a pod",
    &[
        passed("fsGroup", Integer),
        passed("supplementalGroups", Integer).list(),
        implied("supplementalGroupsPolicy").when("Merge"),
        passed("supplementalGroupsPolicy", Text),
        companion("fsGroupChangePolicy", Text),
        ignored("seLinuxChangePolicy"),
        passed("sysctls", Fields(&SYSCTL)).list(),
    ],
)
.over(&SECURITY);

static CONTAINER_SECURITY: FieldGroup = FieldGroup::new(
    "Security context of a container",
    &[
        implied("privileged readOnlyRootFilesystem").when("false"),
        needs("privileged", "privileged", Flag),
        implied("allowPrivilegeEscalation").when("true"),
        passed("allowPrivilegeEscalation readOnlyRootFilesystem", Flag),
        passed("capabilities", Fields(&CAPABILITIES)),
        implied("procMount").when("Default"),
        needs("securityProfiles", "procMount", Text),
    ],
)
.over(&SECURITY);

static SECURITY: FieldGroup = FieldGroup::new(
    "Any security context",
    &[
        passed("runAsUser runAsGroup", Integer),
        companion("runAsNonRoot", Flag).when("false"),
        passed("runAsNonRoot", Flag),
        passed("seccompProfile appArmorProfile", Fields(&PROFILE)),
        needs("securityProfiles", "seLinuxOptions", Labels),
        ignored("windowsOptions"),
    ],
);

static CAPABILITIES: FieldGroup = FieldGroup::new(
    "Capabilities",
    &[
        passed("drop", Text).list(),
        passed("add", Text).list().when(BASELINE_CAPABILITIES),
        needs("ipcLock", "add", Text).list().when("IPC_LOCK"),
        needs("capabilities", "add", Text).list(),
    ],
);

static PROFILE: FieldGroup = FieldGroup::new(
    "Security profile",
    &[
        passed("type", Text).when("RuntimeDefault"),
        needs("securityProfiles", "type localhostProfile", Text),
    ],
);

static SYSCTL: FieldGroup = FieldGroup::new(
    "Sysctl",
    &[
        passed("name", Text).when(SAFE_SYSCTLS),
        needs("sysctls", "name", Text),
        passed("value", Text),
    ],
);

static VOLUME: FieldGroup = FieldGroup::new(
    "Volume",
    &[
        passed("name", Text),
        passed("emptyDir", Fields(&EMPTY_DIRECTORY)).note(TRANSLATED_VOLUME),
        passed("persistentVolumeClaim", Fields(&CLAIM)).note(TRANSLATED_VOLUME),
        passed("secret configMap", Fields(&OBJECT_FILES)).note(TRANSLATED_VOLUME),
        passed("downwardAPI", Fields(&OBJECT_FILES)),
        passed("projected", Fields(&PROJECTED)),
        passed("ephemeral", Fields(&EPHEMERAL)),
        passed("image", Fields(&IMAGE)),
        needs("hostPath", "hostPath", Labels),
        needs("nfs", "nfs", Any),
        needs("csi", "csi", Any),
        refused("gitRepo", "clone the repository in an init container"),
        refused("awsElasticBlockStore azureDisk azureFile cephfs cinder fc flexVolume", USE_CLAIM),
        refused("flocker gcePersistentDisk glusterfs iscsi photonPersistentDisk", USE_CLAIM),
        refused("portworxVolume quobyte rbd scaleIO storageos vsphereVolume", USE_CLAIM),
    ],
);

static EMPTY_DIRECTORY: FieldGroup =
    FieldGroup::new("Empty directory", &[passed("medium", Text), passed("sizeLimit", Quantity)]);

static CLAIM: FieldGroup =
    FieldGroup::new("Claim", &[passed("claimName", Text), passed("readOnly", Flag)]);

static OBJECT_FILES: FieldGroup = FieldGroup::new(
    "Files of an object",
    &[
        passed("name secretName", Text),
        passed("optional", Flag),
        passed("defaultMode", Integer),
        passed("items", Fields(&FILE)).list(),
    ],
);

static FILE: FieldGroup = FieldGroup::new(
    "File",
    &[
        passed("key path", Text),
        passed("mode", Integer),
        passed("fieldRef", Labels),
        passed("resourceFieldRef", Fields(&RESOURCE_REFERENCE)),
    ],
);

static PROJECTED: FieldGroup = FieldGroup::new(
    "Projected volume",
    &[passed("defaultMode", Integer), passed("sources", Fields(&PROJECTION)).list()],
);

static PROJECTION: FieldGroup = FieldGroup::new(
    "Projected source",
    &[
        passed("secret configMap downwardAPI", Fields(&OBJECT_FILES)),
        passed("clusterTrustBundle", Any),
        needs("serviceAccountName", "serviceAccountToken podCertificate", Any),
    ],
);

static EPHEMERAL: FieldGroup =
    FieldGroup::new("Ephemeral volume", &[passed("volumeClaimTemplate", Fields(&CLAIM_TEMPLATE))]);

static CLAIM_TEMPLATE: FieldGroup = FieldGroup::new(
    "Claim template",
    &[ignored("metadata"), passed("spec", Fields(&CLAIM_SETTINGS))],
);

static CLAIM_SETTINGS: FieldGroup = FieldGroup::new(
    "Claim of an ephemeral volume",
    &[
        passed("accessModes", Text).list(),
        passed("storageClassName volumeMode volumeAttributesClassName", Text),
        passed("resources", Any),
        refused("dataSource dataSourceRef selector volumeName", USE_CLAIM),
    ],
);

static IMAGE: FieldGroup =
    FieldGroup::new("Image volume", &[passed("reference", Text), ignored("pullPolicy")]);

static JOB_MOUNT: FieldGroup =
    FieldGroup::new("Mount of the job's container", &[refused("subPathExpr", "use `subPath`")])
        .over(&MOUNT);

static MOUNT: FieldGroup = FieldGroup::new(
    "Mount",
    &[
        passed("name mountPath subPath subPathExpr recursiveReadOnly", Text),
        passed("readOnly", Flag),
        passed("mountPropagation", Text).when("None HostToContainer"),
        needs("privileged", "mountPropagation", Text),
    ],
);

static BLOCK_DEVICE: FieldGroup =
    FieldGroup::new("Block device", &[passed("name devicePath", Text)]);

static VARIABLE: FieldGroup = FieldGroup::new(
    "Variable",
    &[
        refused("name", "request GPUs as `nvidia.com/gpu`").when(GPU_VARIABLES),
        passed("name value", Text),
        passed("valueFrom", Fields(&VARIABLE_SOURCE)),
    ],
);

static VARIABLE_SOURCE: FieldGroup = FieldGroup::new(
    "Source of a variable",
    &[
        passed("secretKeyRef configMapKeyRef", Fields(&REFERENCE)),
        passed("fieldRef", Labels),
        passed("resourceFieldRef", Fields(&RESOURCE_REFERENCE)),
        refused("fileKeyRef", "read the file in the command"),
    ],
);

static VARIABLES: FieldGroup = FieldGroup::new(
    "Variables of an object",
    &[passed("prefix", Text), passed("secretRef configMapRef", Fields(&REFERENCE))],
);

static REFERENCE: FieldGroup = FieldGroup::new(
    "Reference to an object",
    &[passed("name key", Text), passed("optional", Flag)],
);

static RESOURCE_REFERENCE: FieldGroup = FieldGroup::new(
    "Reference to a resource",
    &[passed("containerName resource", Text), passed("divisor", Quantity)],
);

static LIFECYCLE: FieldGroup = FieldGroup::new(
    "Lifecycle",
    &[
        passed("postStart preStop", Fields(&ACTION)),
        refused("stopSignal", "a job is stopped with SIGTERM"),
    ],
);

static PROBE: FieldGroup = FieldGroup::new(
    "Probe",
    &[
        passed("initialDelaySeconds periodSeconds timeoutSeconds", Integer),
        passed("failureThreshold successThreshold", Integer),
        ignored("terminationGracePeriodSeconds"),
    ],
)
.over(&ACTION);

static ACTION: FieldGroup = FieldGroup::new(
    "Action of a hook or a probe",
    &[
        passed("exec", Fields(&COMMAND)),
        passed("httpGet tcpSocket grpc", Fields(&CONNECTION)),
        passed("sleep", Any),
    ],
);

static COMMAND: FieldGroup = FieldGroup::new("Command", &[passed("command", Text).list()]);

static CONNECTION: FieldGroup = FieldGroup::new(
    "Connection of a hook or a probe",
    &[
        passed("path scheme service", Text),
        passed("port", Integer).note("the name of a port becomes its number"),
        passed("httpHeaders", Labels).list(),
        refused("host", "a hook or a probe may connect only to its own pod"),
    ],
);

static PORT: FieldGroup = FieldGroup::new(
    "Port",
    &[passed("containerPort hostPort", Integer), passed("name protocol hostIP", Text)],
);

static AFFINITY: FieldGroup = FieldGroup::new(
    "Affinity",
    &[
        passed("nodeAffinity", Fields(&NODE_AFFINITY)),
        passed("podAffinity podAntiAffinity", Fields(&POD_AFFINITY)),
    ],
);

static NODE_AFFINITY: FieldGroup =
    FieldGroup::new("Node affinity", &[passed(REQUIRED, Fields(&NODE_TERMS)), ignored(PREFERRED)]);

static NODE_TERMS: FieldGroup = FieldGroup::new(
    "Required node terms",
    &[passed("nodeSelectorTerms", Fields(&NODE_TERM)).list()],
);

static NODE_TERM: FieldGroup = FieldGroup::new(
    "Node term",
    &[passed("matchExpressions matchFields", Fields(&NODE_EXPRESSION)).list()],
);

static NODE_EXPRESSION: FieldGroup = FieldGroup::new(
    "Node expression",
    &[passed("key operator", Text), passed("values", Text).list()],
);

static POD_AFFINITY: FieldGroup = FieldGroup::new(
    "Pod affinity",
    &[
        passed(REQUIRED, Fields(&POD_TERM)).list().note("only among the pods of a gang"),
        ignored(PREFERRED),
    ],
);

static SPREAD: FieldGroup = FieldGroup::new(
    "Spread constraint",
    &[
        passed("maxSkew minDomains", Integer),
        passed("whenUnsatisfiable nodeAffinityPolicy nodeTaintsPolicy", Text),
    ],
)
.over(&POD_TERM);

static POD_TERM: FieldGroup = FieldGroup::new(
    "Pod term",
    &[
        passed("topologyKey", Text),
        passed("labelSelector", Fields(&POD_SELECTOR)),
        ignored("namespaces namespaceSelector matchLabelKeys").note(OWN_PODS),
        refused("mismatchLabelKeys", OWN_PODS),
    ],
);

static POD_SELECTOR: FieldGroup = FieldGroup::new(
    "Pod selector",
    &[
        ignored("matchLabels").note(OWN_PODS),
        passed("matchExpressions", Fields(&POD_EXPRESSION)).list(),
    ],
);

static POD_EXPRESSION: FieldGroup = FieldGroup::new(
    "Pod expression",
    &[
        ignored("key").note(OWN_PODS),
        implied("values"),
        implied("operator").when("In Exists"),
        refused("operator", OWN_PODS),
    ],
);

static DNS: FieldGroup = FieldGroup::new(
    "DNS settings",
    &[passed("nameservers searches", Text).list(), passed("options", Labels).list()],
);

static HOST_ALIAS: FieldGroup =
    FieldGroup::new("Host alias", &[passed("ip", Text), passed("hostnames", Text).list()]);

static SYSTEM: FieldGroup = FieldGroup::new(
    "Operating system",
    &[implied("name").when("linux"), refused("name", "jobs run only on Linux")],
);

const fn translated(names: &'static str) -> FieldRow {
    FieldRow::new(RowFate::Translated, names, Any)
}

const fn passed(names: &'static str, shape: FieldShape) -> FieldRow {
    FieldRow::new(RowFate::Passed, names, shape)
}

const fn companion(names: &'static str, shape: FieldShape) -> FieldRow {
    FieldRow::new(RowFate::Companion, names, shape)
}

const fn ignored(names: &'static str) -> FieldRow {
    FieldRow::new(RowFate::Ignored, names, Any)
}

const fn implied(names: &'static str) -> FieldRow {
    FieldRow::new(RowFate::Implied, names, Any)
}

const fn needs(permission: &'static str, names: &'static str, shape: FieldShape) -> FieldRow {
    FieldRow::new(RowFate::NeedsPermission(permission), names, shape)
}

const fn refused(names: &'static str, reason: &'static str) -> FieldRow {
    FieldRow::new(RowFate::Refused, names, Any).note(reason)
}
