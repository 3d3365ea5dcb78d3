terrace_library(kernels
  SOURCES cuda_accelerator.cc cuda_driver.cc cuda_gpu.cc host_accelerator.cc paged_copy.cc
  DEPS ${CMAKE_DL_LIBS})
terrace_test(accelerator_test OPTIMIZED SOURCES accelerator_contract.cc DEPS terrace::kernels)
terrace_test(paged_copy_test DEPS terrace::kernels terrace::base)
add_subdirectory(codec)
add_subdirectory(engine)
add_subdirectory(recompute)
add_subdirectory(documents)
add_subdirectory(probe)

if(TERRACE_HAS_CUDA)
  terrace_library(kernels_cuda SOURCES host_registration.cc paged_copy.cu
                  DEPS terrace::kernels CUDA::cudart_static)
  add_subdirectory(check EXCLUDE_FROM_ALL)  # for the linter; tools/gpu-check builds it apart
  add_test(NAME gpu_check COMMAND ${PROJECT_SOURCE_DIR}/tools/gpu-check)
  set_tests_properties(gpu_check PROPERTIES LABELS gpu SKIP_RETURN_CODE 77 TIMEOUT 900)
  if(CUDAToolkit_VERSION VERSION_GREATER_EQUAL 13)  # older headers lack some of the functions
    terrace_test(cuda_driver_test ALONE UNSANITIZED DEPS terrace::kernels CUDA::toolkit LABELS extended)
    target_compile_definitions(cuda_driver_test PRIVATE
                               TERRACE_CUDA_DRIVER_LIBRARY="${CUDA_cuda_driver_LIBRARY}")
  endif()
endif()
