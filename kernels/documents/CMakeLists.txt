terrace_library(document_kernels SOURCES on_cpu.cc on_gpu.cc problems.cc DEPS terrace::engine_device)
terrace_test(kernels_test DEPS terrace::document_kernels)
foreach(target terrace_document_kernels documents_tests)  # arithmetic.h
  target_compile_options(${target} PRIVATE -ffp-contract=off)
endforeach()
if(TERRACE_SANITIZE)  # the tests take less time than optimizing for three vector units would
  target_compile_options(terrace_document_kernels PRIVATE -O0 -Wno-source-uses-openmp)
else()  # GCC vectorizes a choice between two floats only if neither can trap
  target_compile_options(terrace_document_kernels PRIVATE -O3 -fopenmp-simd -fno-trapping-math)
endif()
if(TERRACE_NVCC)
  terrace_kernel_image(terrace_document_kernels device_code.cu TERRACE_HAS_DOCUMENT_KERNELS)
endif()
