/* The functions of NVIDIA's library that hostd calls, for a machine without a GPU.

   A GPU has 80 GiB and is half busy, unless the file DIRECTORY/<its id> has lines of a word and three numbers:
   status, ecc, mode, busy, mig, capability (90) or recovery, with the value; compute or graphics, with a pid, its MiB and its percent;
   unified, with 1, for a GB10, which has its own name and no memory to report, but lists that of each process;
   switch, socket or nvlink, with a number that the GPUs on one PCIe switch, processor or NVLink have in common.
   DIRECTORY/library has such lines for the library itself: status, of its initialization; cuda (12080); crash; and wide, with which
   version 3 of the process lists has 32 bytes an entry, as in the first drivers of series 535.
   Each line of DIRECTORY/xids is an event: the id of a GPU, and an Xid. One daemon gets each event once.
   With -DHEADER='"nvml.h"' the compiler checks every function against NVIDIA's declaration. */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

typedef unsigned long long u64;
#ifdef HEADER
#define NVML_NO_UNVERSIONED_FUNC_DEFS
#include HEADER
#else
typedef int nvmlReturn_t, nvmlTemperatureSensors_t, nvmlMemoryErrorType_t, nvmlEccCounterType_t, nvmlComputeMode_t;
typedef int nvmlGpuTopologyLevel_t, nvmlGpuP2PCapsIndex_t, nvmlGpuP2PStatus_t;
typedef struct { unsigned fieldId, scopeId; long long at, latency; int valueType, nvmlReturn; union { u64 ullVal; unsigned uiVal; } value; } nvmlFieldValue_t;
typedef void *nvmlDevice_t, *nvmlEventSet_t;
typedef struct { unsigned gpu, memory; } nvmlUtilization_t;
typedef struct { u64 total, free, used; } nvmlMemory_t;
typedef struct { unsigned version; u64 total, reserved, free, used; } nvmlMemory_v2_t;
typedef struct { unsigned pid; u64 bytes; unsigned instances[2]; } nvmlProcessInfo_t, nvmlProcessInfo_v2_t;
typedef struct { unsigned pid; u64 at; unsigned cores, memory, encoder, decoder; } nvmlProcessUtilizationSample_t;
typedef struct { nvmlDevice_t device; u64 type, data; unsigned instances[2]; } nvmlEventData_t;
#endif
enum { INVALID = 2, UNSUPPORTED = 3, NOT_FOUND = 6, TOO_SMALL = 7, TIMEOUT = 10, WRONG_VERSION = 25, GPUS = 16, LINES = 1000 };
enum { OVER_NVLINK = 2, RECOVERY_ACTION = 230 };

static char ids[GPUS][64];
static u64 registered[GPUS], found[LINES][3];
static long xids_read;

static nvmlDevice_t handle(const char *id) {
    int n = 0;
    while (ids[n][0] && strcmp(ids[n], id)) n++;
    return (nvmlDevice_t)strcpy(ids[n], id);
}
static int number(nvmlDevice_t device) { return ((char *)device - ids[0]) / sizeof ids[0]; }

/* Reads the lines with this word into `found`, and counts them. */
static unsigned lines(nvmlDevice_t device, const char *wanted) {
    char path[4096], word[16];
    unsigned n = 0;
    snprintf(path, sizeof path, DIRECTORY "/%s", (char *)device);
    FILE *file = fopen(path, "r");
    while (file && n < LINES && fscanf(file, "%15s %llu %llu %llu", word, found[n], found[n] + 1, found[n] + 2) == 4) n += !strcmp(word, wanted);
    if (file) fclose(file);
    return n;
}
static u64 value(nvmlDevice_t device, const char *word, u64 usual) { return lines(device, word) ? found[0][0] : usual; }

static u64 of_library(const char *word) { return value((nvmlDevice_t)"library", word, 0); }
static nvmlReturn_t memory_status(nvmlDevice_t device) { return value(device, "status", value(device, "unified", 0) ? UNSUPPORTED : 0); }
static int shares(nvmlDevice_t one, nvmlDevice_t other, const char *word) { return value(one, word, -1) == value(other, word, -2); }

static nvmlReturn_t processes(nvmlDevice_t device, const char *word, unsigned *count, void *to, int is_wide) {
    unsigned room = *count;
    if ((*count = lines(device, word)) > room) return TOO_SMALL;
    for (unsigned n = 0; n < *count; n++)
        *(nvmlProcessInfo_t *)((char *)to + n * (is_wide ? 32 : 24)) = (nvmlProcessInfo_t){found[n][0], found[n][1] << 20, -1, -1};
    return 0;
}

nvmlReturn_t nvmlInitWithFlags(unsigned flags) { return of_library("status"); }
nvmlReturn_t nvmlSystemGetCudaDriverVersion(int *version) { *version = value((nvmlDevice_t)"library", "cuda", 12080); return 0; }
nvmlReturn_t nvmlDeviceGetCudaComputeCapability(nvmlDevice_t device, int *major, int *minor) {
    int both = value(device, "capability", 90);
    *major = both / 10, *minor = both % 10;
    return 0;
}
nvmlReturn_t nvmlDeviceGetHandleByUUID(const char *uuid, nvmlDevice_t *device) {
    *device = handle(uuid);
    return strcmp(uuid, "GPU-gone") && !strncmp(uuid, "GPU-", 4) ? 0 : NOT_FOUND;
}
nvmlReturn_t nvmlDeviceGetHandleByPciBusId_v2(const char *address, nvmlDevice_t *device) {
    *device = handle(address);
    return strchr(address, ':') ? 0 : INVALID;
}
nvmlReturn_t nvmlDeviceGetUtilizationRates(nvmlDevice_t device, nvmlUtilization_t *to) {
    *to = (nvmlUtilization_t){value(device, "busy", 50), 10};
    return 0;
}
nvmlReturn_t nvmlDeviceGetMemoryInfo(nvmlDevice_t device, nvmlMemory_t *to) {
    if (of_library("crash")) _exit(139);
    *to = (nvmlMemory_t){80ULL << 30, 48ULL << 30, 32ULL << 30};
    return memory_status(device);
}
nvmlReturn_t nvmlDeviceGetMemoryInfo_v2(nvmlDevice_t device, nvmlMemory_v2_t *to) {
    if (to->version != (sizeof *to | 2 << 24)) return WRONG_VERSION;
    *to = (nvmlMemory_v2_t){to->version, 80ULL << 30, 1ULL << 30, 48ULL << 30, 31ULL << 30};
    return memory_status(device);
}
nvmlReturn_t nvmlDeviceGetName(nvmlDevice_t device, char *to, unsigned size) {
    snprintf(to, size, value(device, "unified", 0) ? "NVIDIA GB10" : "NVIDIA H100 80GB HBM3");
    return 0;
}
nvmlReturn_t nvmlDeviceGetTemperature(nvmlDevice_t device, nvmlTemperatureSensors_t sensor, unsigned *to) { *to = 61; return 0; }
nvmlReturn_t nvmlDeviceGetPowerUsage(nvmlDevice_t device, unsigned *to) { return UNSUPPORTED; }
nvmlReturn_t nvmlDeviceGetComputeMode(nvmlDevice_t device, nvmlComputeMode_t *to) { *to = value(device, "mode", 0); return 0; }
nvmlReturn_t nvmlDeviceGetTotalEccErrors(nvmlDevice_t device, nvmlMemoryErrorType_t kind, nvmlEccCounterType_t counter, u64 *to) {
    *to = kind == 1 && counter == 0 ? value(device, "ecc", 0) : 1000; /* Corrected ones, and those of its whole life, do no harm. */
    return 0;
}
nvmlReturn_t nvmlDeviceGetComputeRunningProcesses_v3(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_t *to) {
    return processes(device, "compute", count, to, of_library("wide"));
}
nvmlReturn_t nvmlDeviceGetComputeRunningProcesses_v2(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_v2_t *to) {
    return processes(device, "compute", count, to, 0);
}
nvmlReturn_t nvmlDeviceGetGraphicsRunningProcesses_v3(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_t *to) {
    return processes(device, "graphics", count, to, of_library("wide"));
}
nvmlReturn_t nvmlDeviceGetGraphicsRunningProcesses_v2(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_v2_t *to) {
    return processes(device, "graphics", count, to, 0);
}
nvmlReturn_t nvmlDeviceGetMigMode(nvmlDevice_t device, unsigned *current, unsigned *pending) {
    *current = *pending = value(device, "mig", 0);
    return lines(device, "mig") ? 0 : UNSUPPORTED;
}
nvmlReturn_t nvmlDeviceGetFieldValues(nvmlDevice_t device, int count, nvmlFieldValue_t *values) {
    for (int n = 0; n < count; n++) {
        values[n].nvmlReturn = values[n].fieldId == RECOVERY_ACTION && lines(device, "recovery") ? 0 : UNSUPPORTED;
        values[n].value.uiVal = value(device, "recovery", 0);
    }
    return 0;
}
nvmlReturn_t nvmlDeviceGetTopologyCommonAncestor(nvmlDevice_t one, nvmlDevice_t other, nvmlGpuTopologyLevel_t *level) {
    *level = shares(one, other, "switch") ? 10 : shares(one, other, "socket") ? 40 : 50;
    return 0;
}
nvmlReturn_t nvmlDeviceGetP2PStatus(nvmlDevice_t one, nvmlDevice_t other, nvmlGpuP2PCapsIndex_t kind, nvmlGpuP2PStatus_t *status) {
    *status = kind != OVER_NVLINK || shares(one, other, "nvlink") ? 0 : 5;
    return 0;
}
nvmlReturn_t nvmlDeviceGetProcessUtilization(nvmlDevice_t device, nvmlProcessUtilizationSample_t *to, unsigned *count, u64 since) {
    unsigned all = lines(device, "compute"), room = *count;
    *count = 0;
    for (unsigned n = 0; n < all; n++)
        if (found[n][2] && ++*count <= room) to[*count - 1] = (nvmlProcessUtilizationSample_t){found[n][0], since + 1, found[n][2], 0, 0, 0};
    return *count > room ? TOO_SMALL : *count ? 0 : NOT_FOUND;
}
/* A daemon may start several processes that load this library; each goes on where the last has stopped reading. */
static FILE *bookmark(const char *mode) {
    char path[4096];
    snprintf(path, sizeof path, DIRECTORY "/xids-read-%d", getppid());
    return fopen(path, mode);
}
nvmlReturn_t nvmlEventSetCreate(nvmlEventSet_t *set) {
    FILE *file = bookmark("r");
    if (file && fscanf(file, "%ld", &xids_read) != 1) xids_read = 0;
    if (file) fclose(file);
    *set = (nvmlEventSet_t)registered;
    return 0;
}
nvmlReturn_t nvmlDeviceRegisterEvents(nvmlDevice_t device, u64 types, nvmlEventSet_t set) {
    ((u64 *)set)[number(device)] = types;
    return 0;
}
nvmlReturn_t nvmlEventSetWait_v2(nvmlEventSet_t set, nvmlEventData_t *to, unsigned timeout_ms) {
    char id[64];
    u64 xid;
    FILE *file = fopen(DIRECTORY "/xids", "r");
    int has_one = file && !fseek(file, xids_read, SEEK_SET) && fscanf(file, "%63s %llu", id, &xid) == 2;
    if (has_one) xids_read = ftell(file);
    if (file) fclose(file);
    if (has_one && (file = bookmark("w"))) fprintf(file, "%ld", xids_read), fclose(file);
    if (!has_one || !(((u64 *)set)[number(handle(id))] & 8)) return TIMEOUT;
    *to = (nvmlEventData_t){handle(id), 8, xid, -1, -1};
    return 0;
}
